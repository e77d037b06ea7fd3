-- As get.lua, of more keys than are worth preparing.
-- Arguments: how many keys there are, a comma, and a seed.

function init(args)
    local count, seed = args[1]:match("(%d+),(%d+)")
    keys = tonumber(count)
    math.randomseed(100 * seed + id)
    head = " HTTP/1.1\r\nHost: " .. wrk.headers["Host"] .. "\r\n\r\n"
end

function request()
    return string.format("GET /kv/hot/%06d%s", math.random(keys) - 1, head)
end
