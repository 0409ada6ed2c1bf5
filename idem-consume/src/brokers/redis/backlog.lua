-- Returns 0 unless take.lua would get an entry for this consumer. Otherwise it returns the number of unread entries if
-- Redis knows that, and at least 1.
local idle, depth = tonumber(ARGV[3]), tonumber(ARGV[4])
if depth > 0 then
  for _, row in ipairs(redis.call('XPENDING', stream, group, '-', '+', depth)) do
    if is_idle(row, idle) then
      return 1
    elseif row[2] ~= me then
      return 0
    end
  end
elseif redis.call('XPENDING', stream, group, 'IDLE', idle, '-', '+', 1)[1] then
  return 1
end
local place = position()
if not place or not redis.call('XRANGE', stream, '(' .. place['last-delivered-id'], '+', 'COUNT', 1)[1] then
  return 0
end
return math.max(1, place['lag'] or 1)
