// Renders a server-sent event: the node's status, the totals, the charts and the cluster members.

const perSecond = (text) => (text === UNKNOWN ? text : `${text}/s`)

// Each row has a label, a formatter, whether only the leader has the value, and whether a nonzero value is an alert.
const TOTALS = [
  ["Messages", (event) => integer(event.total_msgs)],
  ["Lag", (_, consumers) => integer(consumers.lag)],
  ["Lost", (_, consumers) => integer(consumers.lost), true, true],
  ["Unacked", (event) => integer(event.pending), true],
  ["Stalled", (event) => integer(event.stalled), true],
  ["Redelivered", (event) => perSecond(rate(event.redelivered_per_s)), true],
  ["In", (event) => perSecond(bytes(event.in_bytes_per_s)), true],
  ["Out", (event) => perSecond(bytes(event.out_bytes_per_s)), true],
  ["Size", (event) => bytes(event.total_bytes)],
  ["Channels", (event) => integer(event.channels)],
  ["Clients", (event) => integer(event.clients)],
  ["Subscriptions", (event) => integer(event.subscriptions)],
]

class Overview {
  constructor() {
    this.totals = TOTALS.map(([name, text, isServing = false, isFault = false]) => {
      const value = createElement("dd", "", UNKNOWN)
      const box = createElement("div", "", createElement("dt", "", name), value)
      byId("totals").append(box)
      return { box, value, text, isServing, isFault }
    })
    const milliseconds = (value) => (value == null ? UNKNOWN : value.toFixed(2))
    this.throughput = new Chart(
      byId("throughput"),
      [{ name: "stored", text: rate }, { name: "delivered", text: rate }],
      10,
    )
    this.writes = new Chart(byId("writes"), [{ name: "average", text: milliseconds }], 1)
  }

  // `consumers` holds the total `lag` and `lost` of all consumers. Both are null until all channels have been read.
  show(event, consumers) {
    const role = event.role ? `${event.role} ` : ""
    const group = event.cluster_group ? `, group ${event.cluster_group}` : ""
    const node = event.node_id ? `${role}${event.node_id}` : event.state.toLowerCase()
    setText(byId("cluster"), `${event.cluster_id}${group}`)
    setText(byId("node"), `${node}, version ${event.version}, up ${event.uptime}`)
    document.title = [event.cluster_id, event.cluster_group, event.node_id].filter(Boolean).join(" ")
    setText(byId("problem"), event.problem)
    byId("problem").hidden = !event.problem
    for (const { box, value, text, isServing, isFault } of this.totals) {
      setText(value, text(event, consumers))
      value.classList.toggle("alert", isFault && /[1-9]/.test(value.textContent))
      box.hidden = isServing && event.pending == null
    }
    this.throughput.add([event.stored_per_s, event.out_msgs_per_s])
    this.writes.add([event.journal_write_ms])
    this.showNodes(event)
  }

  showNodes({ nodes, node_id: own }) {
    byId("nodes").hidden = !nodes.length
    const body = byId("nodes").querySelector("tbody")
    while (body.children.length > nodes.length) body.lastChild.remove()
    nodes.forEach((node, index) => {
      if (!body.children[index]) {
        const head = createElement("th", "name")
        head.scope = "row"
        const cells = [createElement("td"), createElement("td"), createElement("td", "number")]
        body.append(createElement("tr", "", head, ...cells))
      }
      const [name, role, state, lag] = body.children[index].children
      setText(name, node.id)
      setText(role, node.role || UNKNOWN)
      setText(state, node.id === own ? "this node" : node.is_up == null ? "unknown" : node.is_up ? "up" : "unreachable")
      state.classList.toggle("alert", node.is_up === false)
      setText(lag, integer(node.lag))
    })
  }
}
