// Renders a server-sent event: the node's status, the totals and the charts.

const HISTORY_MS = 60 * 1000 // the interval at which the server's averages replace the charts' live values
const CLOCK_SKEW_MAX_S = 3600 // a backup whose time is further ahead was made with a wrong clock

const perSecond = (text) => (text === UNKNOWN ? text : `${text}/s`)

// A new leader reports 0 until it has visited all subscriptions.
function counted(event, field) {
  return event.is_pending_counted === false ? UNKNOWN : integer(event[field])
}

function backupAge({ newest_backup: time, now }) {
  if (time == null) return ""
  if (time === 0) return "never"
  return time > now + CLOCK_SKEW_MAX_S ? "future" : duration(Math.max(Math.round(now - time), 0))
}

// Each row has a label, a formatter, whether only the leader has the value, and whether a nonzero value is an alert.
// A row whose formatter returns "" is hidden.
const TOTALS = [
  ["Messages", (event) => integer(event.total_msgs)],
  ["Lag", (_, consumers) => integer(consumers.lag)],
  ["Lost", (_, consumers) => integer(consumers.lost), true, true],
  ["Unacked", (event) => counted(event, "pending"), true],
  ["At MaxInflight", (event) => counted(event, "stalled"), true],
  ["Redelivered", (event) => perSecond(rate(event.redelivered_per_s)), true],
  ["In", (event) => perSecond(bytes(event.in_bytes_per_s)), true],
  ["Out", (event) => perSecond(bytes(event.out_bytes_per_s)), true],
  ["Message data", (event) => bytes(event.total_bytes)],
  ["Disk use", (event) => bytes(event.disk_bytes)],
  ["Channels", (event) => integer(event.channels)],
  ["Clients", (event) => integer(event.clients)],
  ["Subscriptions", (event) => integer(event.subscriptions)],
  ["Backup age", backupAge],
]

class Overview {
  constructor() {
    this.totals = TOTALS.map(([name, text, isServing = false, isFault = false]) => {
      const value = createElement("dd", "", UNKNOWN)
      const box = createElement("div", "", createElement("dt", "", name), value)
      byId("totals").append(box)
      return { box, value, text, isServing, isFault }
    })
    this.backupTime = createElement("dd", "note time")
    this.backupNode = createElement("dd", "note")
    const backupBox = this.totals.find(({ text }) => text === backupAge).box
    backupBox.append(this.backupTime, this.backupNode)
    const milliseconds = (value) => (value == null ? UNKNOWN : value.toFixed(2))
    const traffic = [
      { name: "stored", field: "stored_per_s", text: rate },
      { name: "delivered", field: "out_msgs_per_s", text: rate },
    ]
    this.charts = [
      new Chart(byId("throughput"), traffic, 10),
      new Chart(byId("writes"), [{ name: "average", field: "journal_write_ms", text: milliseconds }], 1),
    ]
    this.isServing = false // whether the page has the statistics of the node that serves clients
    this.countedSince = null // the Unix time from which that node counts dead letters and dropped messages
    this.serverId = "" // of the node that sends the events
    this.historyAt = -Infinity
  }

  // Requests the charts' history. After an error, the charts keep their live values until the next request.
  async loadHistory() {
    this.historyAt = performance.now()
    try {
      const response = await fetchFromNode("historyz", { signal: AbortSignal.timeout(TIMEOUT_MS), cache: "no-store" })
      const [throughput, writes] = this.charts
      const history = await response.json()
      // Each node has its own journal, and a load balancer may have chosen another node.
      if ([null, this.serverId].includes(response.headers.get("Stan-Server-Id"))) writes.setHistory(history)
      throughput.setHistory(await (await fetchFromLeader("historyz")).json())
    } catch (error) {
      console.info(`historyz: ${error.message}`)
    }
  }

  // Removes the rates, after the events have stopped.
  forgetRates() {
    for (const label of ["Redelivered", "In", "Out"]) setText(this.box(label).querySelector("dd"), UNKNOWN)
    for (const chart of this.charts) chart.expire()
  }

  // Returns the element that has the total with this label.
  box(label) {
    return this.totals.find(({ box }) => box.firstChild.textContent === label).box
  }

  // `consumers` holds the total `lag` and `lost` of all consumers. Both are null until all channels have been read.
  show(event, consumers) {
    const role = event.role ? `${event.role} ` : ""
    const group = event.cluster_group ? `, group ${event.cluster_group}` : ""
    const node = event.node_id ? `${role}${event.node_id}` : event.state.toLowerCase()
    setText(byId("cluster"), `${event.cluster_id}${group}`)
    setText(byId("node"), `${node}, version ${event.version}, up ${event.uptime}`)
    pageTitle.setServer([event.cluster_id, event.cluster_group, event.node_id].filter(Boolean).join(" "))
    setText(byId("writes-title"), `Journal write${event.node_id ? ` on node ${printable(event.node_id)}` : ""}, ms`)
    this.serverId = event.server_id
    this.isServing = event.pending != null
    this.countedSince = event.counted_since
    for (const { box, value, text, isServing, isFault } of this.totals) {
      setText(value, text(event, consumers))
      value.classList.toggle("alert", isFault && /[1-9]/.test(value.textContent))
      box.hidden = (isServing && !this.isServing) || !value.textContent
    }
    this.showBackup(event)
    for (const chart of this.charts) chart.add(event)
    if (performance.now() - this.historyAt > HISTORY_MS) this.loadHistory()
  }

  showBackup({ newest_backup: time, newest_backup_node: id }) {
    setText(this.backupTime, time ? utcDateTime(time * 1000).replace(/\.\d+/, "") : "")
    setText(this.backupNode, id ? `node ${id}` : "")
  }
}
