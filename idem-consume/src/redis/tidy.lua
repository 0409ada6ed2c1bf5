-- Removes the names of earlier sessions. DELCONSUMER discards a consumer's pending entries, so it must have none.
local stream, group, prefix = KEYS[1], ARGV[1], ARGV[3]
for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
  local name, pending = consumer[2], consumer[4]
  if pending == 0 and name:sub(1, #prefix) == prefix then
    redis.call('XGROUP', 'DELCONSUMER', stream, group, name)
  end
end
