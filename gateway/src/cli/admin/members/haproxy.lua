-- Takes each device of a sharded mqe-gateway to the member that owns its slot. Written by `mqe-gateway members haproxy --script`.
--
-- It reads the device's id from the start of the connection, and prepends a PROXY header with the device's address and
-- certificates. A wrong choice is harmless, because a member refuses the devices of other members.

local SLOTS = 1024
local POLL_MS = 250
-- The number of bytes in which the id must be.
local SEARCHED_MAX = 16384
local PROXY_SIGNATURE = "\r\n\r\n\0\r\nQUIT\n"
-- The extension that says that TLS ends here. Its value has the device's certificates.
local TERMINATED_TLS = 0xE7
local ALTERNATIVE_NAMES_OID = "\x06\x03\x55\x1D\x11"

-- For each listener, a list of its members' hosts, ports and slots.
local routes = {}

local function fetch_table(host, port)
  local socket = core.tcp()
  socket:settimeout(1)
  local response = socket:connect(host, port) and socket:send("GET /slots HTTP/1.0\r\n\r\n") and socket:receive("*a")
  socket:close()
  local head, body = (response or ""):match("^(HTTP/1%.%d 200 .-\r\n)\r\n(.*)$")
  return head and #body == tonumber(head:lower():match("content%-length: (%d+)")) and body
end

local function parse_table(text, hub_host)
  local parsed = {}
  for listener, host, port, slots in text:gmatch("(%S+) (%S+) (%d+) (%x+)\n") do
    parsed[listener] = parsed[listener] or {}
    table.insert(parsed[listener], { host = host == "-" and hub_host or host, port = tonumber(port), slots = slots })
  end
  return parsed
end

-- Follows one node of the hub. The last table stays in use while none answers.
local function follow(server)
  while true do
    local host, port = server:get_addr():match("^%[?(.-)%]?:(%d+)$")
    local text = host and fetch_table(host, tonumber(port))
    if text and text ~= "" then
      routes = parse_table(text, host)
    end
    core.msleep(POLL_MS)
  end
end

core.register_init(function()
  for _, server in pairs(core.backends["mqe_hub"].servers) do
    core.register_task(function() follow(server) end)
  end
end)

-- Returns the first bytes of the connection, once they have arrived.
local function first_bytes(txn, count)
  return txn.req:data(0, math.min(count, SEARCHED_MAX)) or ""
end

local function native_id(txn)
  local frame = first_bytes(txn, 4 + string.unpack(">I4", first_bytes(txn, 4)))
  local _, field_end = frame:find("\6device\xC1", 1, true)
  return (string.unpack(">s4", frame, field_end + 1))
end

-- Returns an MQTT variable-length integer, and the position after it.
local function read_length(read, at)
  local value = 0
  for shift = 0, 21, 7 do
    local byte = read(at)
    value = value | (byte & 0x7F) << shift
    at = at + 1
    if byte < 0x80 then
      break
    end
  end
  return value, at
end

-- Returns the client id and the user name of a CONNECT.
local function mqtt_names(txn)
  local length, start = read_length(function(at) return first_bytes(txn, at):byte(at) end, 2)
  local packet = first_bytes(txn, start - 1 + length)
  local _, version, flags, _, at = string.unpack(">s2BBI2", packet, start)
  local function skip_properties()
    if version == 5 then
      local bytes, after = read_length(function(index) return packet:byte(index) end, at)
      at = after + bytes
    end
  end
  local function read_text()
    local text
    text, at = string.unpack(">s2", packet, at)
    return text
  end
  skip_properties()
  local client_id = read_text()
  if flags & 0x04 ~= 0 then
    skip_properties()
    read_text()
    read_text()
  end
  return client_id, flags & 0x80 ~= 0 and read_text() or nil
end

-- Returns the id in the path of an HTTP request, and that in the query of a WebSocket's.
local function http_ids(txn)
  local target = txn.req:line(0, SEARCHED_MAX):match("^%u+ (%S+)")
  local function decode(text)
    return text and (text:gsub("%%(%x%x)", function(digits) return string.char(tonumber(digits, 16)) end))
  end
  return decode(target:match("/v1/devices/([^/?]+)")), decode(target:match("[?&]device=([^&]+)"))
end

-- Returns the tag and content of a DER value, and the position after it.
local function read_der(bytes, at)
  local tag, length, start = string.unpack("BB", bytes, at)
  if length > 0x80 then
    length, start = string.unpack(">I" .. length - 0x80, bytes, start)
  end
  return tag, bytes:sub(start, start + length - 1), start + length
end

-- Returns the last part of each URI, and the first label of each DNS name, among a certificate's alternative names.
local function alternative_ids(certificate)
  local _, oid_end = certificate:find(ALTERNATIVE_NAMES_OID, 1, true)
  local tag, value, at = read_der(certificate, oid_end + 1)
  if tag ~= 0x04 then
    _, value = read_der(certificate, at)
  end
  local _, names = read_der(value, 1)
  local ids = {}
  at = 1
  while at <= #names do
    tag, value, at = read_der(names, at)
    if tag == 0x82 or tag == 0x86 then
      table.insert(ids, value:find(":") and value:match("[^:/]*$") or value:match("^[^.]*"))
    end
  end
  return ids
end

-- Returns the id in the device's certificate. The id that the device claims chooses among several.
local function certified_id(txn, field, claimed)
  local certificate = txn.f:ssl_c_der()
  if not certificate then
    return nil
  end
  local ids = field == "cn" and { txn.f:ssl_c_s_dn("CN") } or alternative_ids(certificate)
  for _, id in ipairs(ids) do
    if id == claimed then
      return id
    end
  end
  return ids[1]
end

local function device_id(txn, protocol, identity, field)
  if protocol == "native" then
    return native_id(txn)
  elseif protocol == "http" then
    local in_path, in_query = http_ids(txn)
    return in_path or in_query or certified_id(txn, field)
  end
  local client_id, user_name = mqtt_names(txn)
  if identity == "certificate" then
    return certified_id(txn, field, client_id)
  end
  return identity == "client-id" and client_id or user_name
end

-- Returns the bytes of an IP address, with an IPv4 one in its IPv6 form.
local function address_bytes(text)
  local function groups(part)
    local dotted = part:gsub("(%d+)%.(%d+)%.(%d+)%.(%d+)", function(a, b, c, d)
      return string.format("%x:%x", tonumber(a) << 8 | tonumber(b), tonumber(c) << 8 | tonumber(d))
    end)
    return (dotted:gsub(":?(%x+)", function(digits) return string.pack(">I2", tonumber(digits, 16)) end))
  end
  local before, after = (text:find(":") and text or "::ffff:" .. text):match("^(.-)::(.*)$")
  before, after = groups(before or text), groups(after or "")
  return before .. string.rep("\0", 16 - #before - #after) .. after
end

local function proxy_header(txn)
  local is_ipv4 = not txn.f:src():find(":")
  local first = is_ipv4 and 13 or 1
  local content = address_bytes(txn.f:src()):sub(first) .. address_bytes(txn.f:dst()):sub(first)
    .. string.pack(">I2I2", txn.f:src_port(), txn.f:dst_port())
  if txn.sf:ssl_fc() == "1" then
    content = content .. string.pack(">Bs2", TERMINATED_TLS, (txn.f:ssl_c_der() or "") .. (txn.f:ssl_c_chain_der() or ""))
  end
  return PROXY_SIGNATURE .. string.pack(">BBs2", 0x21, is_ipv4 and 0x11 or 0x21, content)
end

core.register_action("mqe_route", { "tcp-req" }, function(txn, listener, protocol, identity, field)
  -- Any member can explain what is wrong with a connection that has no id.
  local is_read, id = pcall(device_id, txn, protocol, identity, field)
  local slot = is_read and id and id ~= "" and txn.c:crc32((id:gsub("[-:]", "_"))) % SLOTS or math.random(SLOTS) - 1
  local digit = slot // 8 * 2 + 1
  for _, member in ipairs(routes[listener] or {}) do
    if tonumber(member.slots:sub(digit, digit + 1), 16) & 1 << slot % 8 ~= 0 then
      local header = proxy_header(txn)
      if txn.req:prepend(header) == #header then
        txn:set_var("txn.mqe_host", member.host)
        txn:set_var("txn.mqe_port", member.port)
      end
      return
    end
  end
end, 4)
