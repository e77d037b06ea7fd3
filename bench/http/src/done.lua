-- The end of every script. Gives each thread an `id`.
local threads = 0

function setup(thread)
    thread:set("id", threads)
    threads = threads + 1
end

-- Prints what wrk counted as one line of JSON. Times are in microseconds.
function done(summary, latency, requests)
    local errors = summary.errors
    io.write(string.format(
        '\nRESULT {"requests":%d,"duration_us":%d,"errors":%d,"p50_us":%d,"p99_us":%d}\n',
        summary.requests, summary.duration,
        errors.connect + errors.read + errors.write + errors.status + errors.timeout,
        latency:percentile(50), latency:percentile(99)))
end
