-- Takes up to `room` entries, until they have `bytes`: first those that have been idle for too long, then new ones.
-- XAUTOCLAIM would neither tell how often an entry was delivered, nor stop at one that another consumer still has.
-- Returns the entries with their counts and digests, the pending ids whose entries are gone, the id after which to
-- wait, and how many entries were removed unread, with the id that they followed.
local idle, room, depth, bytes = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[6])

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

local function take(entry, deliveries)
  taken[#taken + 1] = {entry[1], entry[2], deliveries, digest(entry)}
  for _, part in ipairs(entry[2]) do
    bytes = bytes - #part
  end
end

local function has_room()
  return #taken < room and bytes > 0
end

for _, row in ipairs(pending) do
  -- XNACK can set the count to the largest 64-bit number.
  local id, owner, deliveries = row[1], row[2], math.min(math.abs(row[4]), 2 ^ 31)
  if not has_room() or (not is_idle(row, idle) and owner ~= me) then
    is_clear = false
    break
  elseif is_idle(row, idle) then
    local entry = redis.call('XCLAIM', stream, group, me, 0, id)[1]
    if entry then
      take(entry, deliveries + 1)
    else
      -- Before Redis 7, it would stay pending forever.
      redis.call('XACK', stream, group, id)
      gone[#gone + 1] = id
    end
  end
end

local unread, read_to = 0, ''
if is_clear and has_room() then
  -- Reading on removes the traces of a loss, so they are looked for first.
  local place, removed, deleted = position(), 0, nil
  if place then
    read_to = place['last-delivered-id']
    unread, removed, deleted = removals(place)
  end
  if unread > 0 then
    -- The group's counter has to include these entries, or Redis 7 would show the same loss at each later trim.
    redis.pcall('XGROUP', 'SETID', stream, group, read_to, 'ENTRIESREAD', removed)
  end
  -- One at a time, since an entry's size is only known once it is read.
  while has_room() do
    local new = redis.call('XREADGROUP', 'GROUP', group, me, 'COUNT', 1, 'STREAMS', stream, '>')
    if not new then
      break
    end
    local entry = new[1][2][1]
    take(entry, 1)
    if deleted and is_before(deleted, entry[1]) then
      unread, deleted = math.max(unread, 1), nil
    end
  end
end

local last = #taken == 0 and redis.call('XREVRANGE', stream, '+', '-', 'COUNT', 1)[1]
return {taken, gone, last and last[1] or '0-0', unread, read_to}
