-- Tells an entry from one with the same id in a stream that was created again, where producers choose the ids.
local function digest(entry)
  return redis.sha1hex(table.concat(entry[2], '\0'))
end

