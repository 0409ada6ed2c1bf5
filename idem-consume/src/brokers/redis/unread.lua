-- Returns how many entries were removed before the group had read them, at least.
local place = position()
if not place then
  return 0
end
local unread, _, deleted = removals(place)
return math.max(unread, deleted and 1 or 0)
