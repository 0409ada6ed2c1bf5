-- Acknowledges each id unless it now belongs to another entry. Each id is followed by the digest of its entry.
local stream, group = KEYS[1], ARGV[1]
for index = 3, #ARGV, 2 do
  local id = ARGV[index]
  local entry = redis.call('XRANGE', stream, id, id)[1]
  if not entry or digest(entry) == ARGV[index + 1] then
    redis.call('XACK', stream, group, id)
  end
end
