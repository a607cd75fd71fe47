-- For wrk: `append PATH TYPE BYTES PREFIX` appends events whose tag must be new. `read PATH TAGS` reads the events of a random tag.
require("report")

local next_request

function init(arguments)
  local path = arguments[2]
  if arguments[1] == "read" then
    local requests = {}
    for index = 1, tonumber(arguments[3]) do
      requests[index] = wrk.format("GET", ("%s?tag=order-%d"):format(path, index - 1))
    end
    next_request = function()
      return requests[math.random(#requests)]
    end
  else
    local body = '{"events":[{"type":"%s","tags":["%s"],"data":"%s"}],"condition":{"fail_if_events_match":[{"tags":["%s"]}]}}'
    -- The quotes are part of the data.
    local data, count = ("x"):rep(tonumber(arguments[4]) - 2), 0
    next_request = function()
      count = count + 1
      local tag = ("%s-%d"):format(arguments[5], count)
      return wrk.format("POST", path, nil, body:format(arguments[3], tag, data, tag))
    end
  end
end

function request()
  return next_request()
end
