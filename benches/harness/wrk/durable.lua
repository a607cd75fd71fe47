-- For wrk: sends requests to Durable Streams in turn. Arguments: `append` or `read`, prefix of the paths, number of
-- streams, bytes in a message.
require("report")

local requests, last = {}, 0

function init(arguments)
  wrk.headers["content-type"] = "application/octet-stream"
  for index = 1, tonumber(arguments[3]) do
    local path = arguments[2] .. (index - 1)
    if arguments[1] == "append" then
      requests[index] = wrk.format("POST", path, nil, ("x"):rep(tonumber(arguments[4])))
    else
      requests[index] = wrk.format("GET", path .. "?offset=-1")
    end
  end
end

function request()
  last = last % #requests + 1
  return requests[last]
end
