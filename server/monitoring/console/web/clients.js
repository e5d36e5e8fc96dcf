// The table of clients and their publish rates.

const TOP_CLIENTS = 100

// Only the leader measures rates. Those that a node has reported before it lost the leadership are out of date.
function publishColumn(title, field, format) {
  const value = (one) => (overview.isServing ? one[field] : null)
  return { title, field, kind: "number", text: (one) => format(value(one)), sortKey: value }
}

const CLIENT_COLUMNS = [
  { title: "Client", kind: "name", text: (one) => one.id, sortKey: (one) => one.id, isSelectable: true },
  {
    title: "Subs", kind: "number", text: (one) => (one.isClosed ? "closed" : integer(one.subs)),
    sortKey: (one) => one.subs,
  },
  publishColumn("Msgs/s", "msgs", ackRate),
  publishColumn("Bytes/s", "bytes", bytes),
]

function readClient({ id, subs_count: subs, msgs_per_s: msgs, bytes_per_s: size, is_closed: isClosed }) {
  return { id, subs, msgs, bytes: size, isClosed }
}

// A round over thousands of clients takes long, and misses those that have closed. Each poll therefore also has the
// server rank all clients.
class ClientScan extends Scan {
  // `column()` returns the column by which the table is sorted.
  constructor({ column, ...options }) {
    super("clientsz?rates=1&", "clients", { ...options, toItem: readClient, parameter: "client" })
    this.column = column
    this.closed = []
    this.note = ""
  }

  async readPage(offset) {
    const top = await this.request(`sort=${this.column().field ?? "msgs"}&limit=${TOP_CLIENTS}`)
    const entries = top.clients
    for (const entry of entries) if (entry.is_closed) this.known.delete(entry.id)
    for (const entry of entries) if (!entry.is_closed) this.keep(entry)
    this.closed = entries.filter((one) => one.is_closed).map((one) => ({ ...readClient(one), key: one.id }))
    const { closed_msgs_per_s: msgs, closed_bytes_per_s: size } = top
    this.note = [
      msgs ? `All closed clients: ${ackRate(msgs)} messages/s, ${bytes(size)}/s.` : "",
      top.is_partitioned ? "Rates cover only the channels that this server owns." : "",
    ].join(" ").trim()
    return super.readPage(offset)
  }

  items() {
    return [...this.known.values(), ...this.closed.filter((one) => !this.known.has(one.id))]
  }
}
