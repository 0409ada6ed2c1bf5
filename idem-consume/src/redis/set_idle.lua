-- Sets for how long entries have been idle, and returns for how many it has done that. JUSTID counts no delivery.
-- XCLAIM would take an entry back from a consumer that has claimed it meanwhile, and silently forget a trimmed one.
local stream, group, me, idle = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local count = 0
for index = 4, #ARGV do
  local id = ARGV[index]
  if redis.call('XPENDING', stream, group, id, id, 1, me)[1] and redis.call('XRANGE', stream, id, id)[1] then
    redis.call('XCLAIM', stream, group, me, 0, id, 'IDLE', idle, 'JUSTID')
    count = count + 1
  end
end
return count
