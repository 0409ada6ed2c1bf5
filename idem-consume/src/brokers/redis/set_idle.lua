-- Sets who has entries and for how long they have been idle, and returns their number. JUSTID counts no delivery.
-- XCLAIM would take an entry back from a consumer that has claimed it meanwhile, and silently forget a trimmed one.
local stream, group, me, owner, idle = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local count = 0
for index = 5, #ARGV do
  local id = ARGV[index]
  if redis.call('XPENDING', stream, group, id, id, 1, me)[1] and redis.call('XRANGE', stream, id, id)[1] then
    redis.call('XCLAIM', stream, group, owner, 0, id, 'IDLE', idle, 'JUSTID')
    count = count + 1
  end
end
return count
