-- For wrk: appends to random streams. Arguments: number of streams, records in an append, bytes in a record.
require("report")

local requests = {}

function init(arguments)
  local records = {}
  for index = 1, tonumber(arguments[2]) do
    records[index] = ('{"body":"%s"}'):format(("x"):rep(tonumber(arguments[3])))
  end
  local batch = ('{"records":[%s]}'):format(table.concat(records, ","))
  for index = 1, tonumber(arguments[1]) do
    requests[index] = wrk.format("POST", ("/v1/streams/s%d/records"):format(index - 1), nil, batch)
  end
end

function request()
  return requests[math.random(#requests)]
end
