-- Takes back the entries of this consumer's earlier sessions, as idle, and removes the names of all empty sessions.
-- DELCONSUMER discards a member's pending entries, and XCLAIM would silently forget a trimmed one.
-- Without an order, an entry is only taken back once: if it is what ends the sessions, the others have to get past it.
local stream, group, me, prefix, family, idle = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local is_ordered = ARGV[6] ~= '0'
for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
  local name, pending = consumer[2], consumer[4]
  if pending == 0 and name:sub(1, #prefix) == prefix then
    redis.call('XGROUP', 'DELCONSUMER', stream, group, name)
  elseif name:sub(1, #family) == family then
    for _, row in ipairs(redis.call('XPENDING', stream, group, '-', '+', pending, name)) do
      if (is_ordered or row[4] == 1) and redis.call('XRANGE', stream, row[1], row[1])[1] then
        redis.call('XCLAIM', stream, group, me, 0, row[1], 'IDLE', idle, 'JUSTID')
      end
    end
  end
end
