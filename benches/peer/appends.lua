-- For wrk: appends to random streams. Arguments: number of streams, records in an append, bytes in a record.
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

-- Prints failures, appends a second, and two percentiles in milliseconds.
function done(summary, latency)
  local failures = 0
  for _, count in pairs(summary.errors) do
    failures = failures + count
  end
  print(failures, summary.requests / summary.duration * 1e6, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3)
end
