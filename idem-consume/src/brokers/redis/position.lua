-- The beginning of the scripts that compare a group's position with its stream.
local stream, group, me = KEYS[1], ARGV[1], ARGV[2]

local function fields(list)
  local map = {}
  for index = 1, #list, 2 do
    map[list[index]] = list[index + 1]
  end
  return map
end

-- Lua's numbers cannot hold the 64 bits of an id's parts.
local function padded(id)
  return (id:gsub('%d+', function(part) return ('0'):rep(20 - #part) .. part end))
end

local function is_before(one, other)
  return padded(one) < padded(other)
end

-- Whether a row of XPENDING may be claimed. An entry that XNACK has released has no owner, and an age of -1.
local function is_idle(row, idle)
  return row[3] >= idle or row[3] < 0
end

-- What XINFO tells about the group, or nil if the user may not ask.
local function position()
  for _, row in ipairs(redis.pcall('XINFO', 'GROUPS', stream)) do
    local found = fields(row)
    if found.name == group then
      return found
    end
  end
end

-- Returns how many entries were trimmed before the group had read them, at least; how many the stream has lost in all;
-- and the highest id that XDEL has removed, if the group has yet to get there. Redis 6 has none of these counters.
local function removals(place)
  local info = fields(redis.pcall('XINFO', 'STREAM', stream))
  if not info['entries-added'] then
    return 0, 0, nil
  end
  local read_to, first, deleted = place['last-delivered-id'], info['first-entry'], info['max-deleted-entry-id']
  local removed, unread = info['entries-added'] - info.length, 0
  if is_before(read_to, first and first[1] or info['last-generated-id']) then
    -- Redis gives up counting what a group has read when XDEL leaves a hole, which says nothing about a loss.
    local read = place['entries-read'] or (read_to == '0-0' and 0)
    if read then
      unread = math.max(removed - read, 0)
    elseif not first then
      unread = 1
    end
  end
  return unread, removed, is_before(read_to, deleted) and deleted or nil
end

