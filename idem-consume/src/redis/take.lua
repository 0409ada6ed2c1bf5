-- Takes up to `room` entries: first those that have been idle for too long, then new ones. XAUTOCLAIM would neither
-- tell how often an entry was delivered, nor stop at one that another consumer still has.
-- Returns the entries with their counts, the pending ids whose entries are gone, and the id after which to wait.
local stream, group, me = KEYS[1], ARGV[1], ARGV[2]
local idle, room, depth = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])

-- With an order, `depth` is more than this consumer can have, and no entry may be taken before those ahead of it.
local pending, is_clear
if depth > 0 then
  pending = redis.call('XPENDING', stream, group, '-', '+', depth)
  is_clear = #pending < depth
else
  pending = redis.call('XPENDING', stream, group, 'IDLE', idle, '-', '+', room)
  is_clear = true
end

local taken, gone = {}, {}
for _, row in ipairs(pending) do
  local id, owner, age, deliveries = row[1], row[2], row[3], row[4]
  if #taken == room or (age < idle and owner ~= me) then
    is_clear = false
    break
  elseif age >= idle then
    local entry = redis.call('XCLAIM', stream, group, me, 0, id)[1]
    if entry then
      taken[#taken + 1] = {id, entry[2], deliveries + 1}
    else
      -- Before Redis 7, it would stay pending forever.
      redis.call('XACK', stream, group, id)
      gone[#gone + 1] = id
    end
  end
end

if is_clear and #taken < room then
  local new = redis.call('XREADGROUP', 'GROUP', group, me, 'COUNT', room - #taken, 'STREAMS', stream, '>')
  for _, entry in ipairs(new and new[1][2] or {}) do
    taken[#taken + 1] = {entry[1], entry[2], 1}
  end
end

local last = #taken == 0 and redis.call('XREVRANGE', stream, '+', '-', 'COUNT', 1)[1]
return {taken, gone, last and last[1] or '0-0'}
