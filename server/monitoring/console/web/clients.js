// The table of clients and their publish rates and totals.

const TOP_CLIENTS = 100
const TOTALS_NOTE = "Totals count from a client's first publish to the current leader."

// Only the leader measures rates. Those that a node has reported before it lost the leadership are out of date.
function publishColumn(title, field, format) {
  const value = (one) => (overview.isServing ? one[field] : null)
  return { title, field, kind: "number", text: (one) => format(value(one)), sortKey: value }
}

const CLIENT_COLUMNS = [
  {
    title: "Client", kind: "name", text: (one) => one.id, sortKey: (one) => one.id, isSelectable: true,
    below: totalSummary,
  },
  {
    title: "Subs", kind: "number", text: (one) => (one.isClosed ? "closed" : integer(one.subs)),
    sortKey: (one) => one.subs,
  },
  publishColumn("Msgs/s", "msgs", ackRate),
  publishColumn("Bytes/s", "bytes", bytes),
  { ...publishColumn("Msgs", "total_msgs", integer), isWideOnly: true },
  { ...publishColumn("Bytes", "total_bytes", bytes), isWideOnly: true },
  { ...publishColumn("Since", "since", timeOrDate), isWideOnly: true, field: null }, // the server cannot rank by it
]

function totalSummary(client) {
  if (!overview.isServing || !client.since) return ""
  return `${plural(client.total_msgs, "msg")} since ${timeOrDate(client.since)}`
}

// Formats a time of the last 24 hours as a time of day, and an earlier one as a date.
function timeOrDate(milliseconds) {
  if (milliseconds == null) return UNKNOWN
  const time = new Date(milliseconds)
  if (Date.now() - milliseconds < DAY_MS) return `${time.toISOString().slice(11, 16)} UTC`
  return time.toLocaleDateString("en", { month: "short", day: "numeric", timeZone: "UTC" })
}

function readClient(entry) {
  return {
    id: entry.id,
    subs: entry.subs_count,
    msgs: entry.msgs_per_s,
    bytes: entry.bytes_per_s,
    total_msgs: entry.total_msgs,
    total_bytes: entry.total_bytes,
    since: entry.totals_since && Date.parse(entry.totals_since),
    isClosed: entry.is_closed,
  }
}

function clientWithoutRates(client) {
  return { ...client, msgs: null, bytes: null }
}

// A round over thousands of clients takes long, and misses those that have closed. Each poll therefore also has the
// server rank all clients.
class ClientScan extends Scan {
  // `column()` returns the column by which the table is sorted.
  constructor({ column, ...options }) {
    const items = { toItem: readClient, withoutRates: clientWithoutRates }
    super("clientsz?rates=1&", "clients", { ...options, ...items, parameter: "client" })
    this.column = column
    this.closed = []
    this.note = ""
  }

  clear() {
    this.closed = []
    super.clear()
  }

  forgetRates() {
    this.closed = this.closed.map(clientWithoutRates)
    this.note = TOTALS_NOTE
    super.forgetRates()
  }

  async readPage(offset) {
    const top = await this.request(`sort=${this.column().field ?? "msgs"}&limit=${TOP_CLIENTS}`)
    const entries = top.clients
    for (const entry of entries) if (entry.is_closed) this.known.delete(entry.id)
    for (const entry of entries) if (!entry.is_closed) this.keep(entry)
    this.closed = entries.filter((one) => one.is_closed).map((one) => ({ ...readClient(one), key: one.id }))
    const { closed_msgs_per_s: msgs, closed_bytes_per_s: size } = top
    this.note = [
      TOTALS_NOTE,
      msgs ? `All closed clients: ${ackRate(msgs)} messages/s, ${bytes(size)}/s.` : "",
      top.is_partitioned ? "Rates and totals cover only the channels that this server owns." : "",
    ].join(" ").trim()
    return super.readPage(offset)
  }

  items() {
    return [...this.known.values(), ...this.closed.filter((one) => !this.known.has(one.id))]
  }
}
