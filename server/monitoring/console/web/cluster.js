// The tables of the cluster's nodes, of JetStream mirrors and sources, and of channel moves.

const LOOPBACK = /^https?:\/\/(localhost|127(\.\d+){3}|\[::1\])(:\d+)?$/i

// The `error` of a mirror and of a source that have not failed, but are still starting.
const COPY_STARTING = ["the stream has not been checked yet", "the source has not attached to the stream yet"]

const NODE_COLUMNS = [
  {
    title: "Node", kind: "name", text: (one) => one.id, sortKey: (one) => one.id, link: (one) => one.console,
    below: (one) => [one.role, one.version].filter(Boolean).join(", "),
  },
  { title: "Role", kind: "state", text: (one) => one.role || UNKNOWN, sortKey: (one) => one.role, isWideOnly: true },
  {
    title: "State", kind: "phrase", text: nodeState, sortKey: nodeState,
    isAlert: (one) => one.is_up === false || one.isOverdue || one.problems.includes("publishes_refused"),
  },
  {
    title: "Entries behind", kind: "number", text: (one) => integer(one.lag), sortKey: (one) => one.lag,
    isWideOnly: true,
  },
  {
    title: "Load", kind: "number", text: (one) => percent(one.load), sortKey: (one) => one.load,
    isAlert: (one) => one.problems.includes("load"),
  },
  {
    title: "Free disk", kind: "number", text: (one) => bytes(one.disk_free_bytes),
    sortKey: (one) => one.disk_free_bytes, isAlert: (one) => one.problems.includes("disk_low"),
  },
  {
    title: "Version", kind: "state", text: (one) => one.version ?? UNKNOWN, sortKey: (one) => one.version ?? "",
    isWideOnly: true, isAlert: (one) => one.problems.includes("version"),
  },
]

const COPY_COLUMNS = [
  {
    title: "Channel", kind: "name", text: (one) => one.channel, sortKey: (one) => one.channel,
    view: ({ channel }) => ({ channel }), below: (one) => `${one.direction} ${one.stream}${isSwitched(one) ? " (switched)" : ""}`,
  },
  { title: "Type", kind: "state", text: copyType, sortKey: copyType, isWideOnly: true },
  { title: "Stream", kind: "name", text: (one) => one.stream, sortKey: (one) => one.stream, isWideOnly: true },
  { title: "Lag", kind: "number", text: (one) => integer(one.lag), sortKey: (one) => one.lag },
  {
    title: "Lost", kind: "number", text: (one) => integer(one.lost), sortKey: (one) => one.lost,
    isAlert: (one) => one.lost > 0,
  },
  {
    title: "State", kind: "state", text: copyState, sortKey: (one) => one.rank,
    isAlert: (one) => copyState(one) === "stopped" || Boolean(one.warning),
  },
]

const MOVE_COLUMNS = [
  {
    title: "Channel", kind: "name", text: (one) => one.channel, sortKey: (one) => one.channel,
    view: ({ channel }) => ({ channel }),
  },
  { title: "From", kind: "name", text: (one) => one.from, sortKey: (one) => one.from },
  { title: "To", kind: "name", text: (one) => one.to, sortKey: (one) => one.to },
  { title: "Phase", kind: "phrase", text: (one) => one.phase, sortKey: (one) => one.phase },
]

function nodeState(one) {
  if (one.problems.includes("publishes_refused")) return "refuses publishes"
  if (one.isOwn) return "this node"
  if (one.isOverdue) return `no report for ${duration(Math.round(one.reportAgeS))}`
  return one.is_up == null ? "unknown" : one.is_up ? "up" : "unreachable"
}

// Returns whether this is the source of a channel whose publishers have moved to JetStream.
function isSwitched(one) {
  return one.direction === "from" && Boolean(one.phase)
}

function copyType(one) {
  if (one.direction === "to") return "mirror"
  return isSwitched(one) ? "source (switched)" : "source"
}

function copyState(one) {
  if (COPY_STARTING.includes(one.error)) return "starting"
  if (one.error) return "stopped"
  if (one.appending) return "appending"
  if (one.phase && one.direction === "to") return "closed"
  if (one.warning) return "warning"
  return one.lag == null ? "unknown" : "running"
}

// Returns the URL of a node's console, or "" if its address could lead to another machine or node.
function consoleUrl({ monitoring_url: url }, nodes) {
  if (!url || nodes.filter((one) => one.monitoring_url === url).length > 1) return ""
  return LOOPBACK.test(url) && !LOOPBACK.test(location.origin) ? "" : `${url}/streaming/console`
}

// Returns the age of the report from which a node's row has its values. A node that hangs still counts as up until its
// connection times out, so the load and free space of an overdue report are removed.
function readReport(node, ages = {}) {
  if (node.is_up === false || !Object.hasOwn(ages, node.id)) return { reportAgeS: 0 }
  const reportAgeS = ages[node.id]
  if (1000 * reportAgeS <= REPORT_INTERVAL_MS + GRACE_MS) return { reportAgeS }
  return { reportAgeS, isOverdue: true, load: null, disk_free_bytes: null }
}

// Returns the rows of the node table. A server outside a cluster has no members, and is listed alone.
function readNodes(event) {
  const { node_id: own, version, load, disk_free_bytes } = event
  const nodes = event.nodes.length ? event.nodes : [{ id: own, role: event.role, version, load, disk_free_bytes }]
  return nodes.map((one) => ({
    ...one,
    ...readReport(one, event.report_ages_s),
    key: one.id,
    id: one.id || event.state.toLowerCase(),
    isOwn: one.id === own,
    console: one.id === own ? "" : consoleUrl(one, nodes),
    problems: event.problems.filter(({ node }) => node === one.id).map(({ kind }) => kind),
  }))
}

class ClusterTables {
  // `matcher()` returns a predicate that receives the channel, stream and type of a mirror or source.
  // `onPoll` is called when a poll has read the list of those.
  constructor({ matcher, onPoll }) {
    this.matcher = matcher
    this.onPoll = onPoll
    this.nodes = new Table(byId("nodes"), NODE_COLUMNS, { sort: 0 })
    this.copies = new Table(byId("copies"), COPY_COLUMNS, { sort: 5 })
    this.moves = new Table(byId("moves"), MOVE_COLUMNS, { sort: 0 })
    this.oldestReportAt = Infinity
    this.hasMirrors = false // whether the configuration has any
    this.clear()
    this.feed = new Feed("mirrors and sources")
    this.poller = new Poller(this.feed, () => this.pollCopies())
  }

  // Discards the mirrors and sources.
  clear() {
    this.worstCopies = [] // an event lists only these, with the stopped and lagging ones first
    this.omittedCopies = null // until a leader has reported
    this.polledCopies = []
    this.copiesByKey = new Map()
  }

  // Returns how many mirrors and sources the page lacks, or null if that is unknown.
  missingCopies() {
    if (this.omittedCopies === null) return null
    return Math.max(this.worstCopies.length + this.omittedCopies - this.copiesByKey.size, 0)
  }

  // Returns a text that says where a channel's publishers have moved, or "" if they are known not to have moved.
  switchNote(channel) {
    const copy = this.copiesByKey.get(`${channel} from`) ?? this.copiesByKey.get(`${channel} to`)
    if (copy) return copy.phase ? `switched to stream ${copy.stream}` : ""
    return this.hasMirrors && this.missingCopies() !== 0 ? "unknown whether switched" : ""
  }

  async pollCopies() {
    if (!this.omittedCopies) return void (this.polledCopies = [])
    this.polledCopies = await this.poller.read(fetchFromLeader, "console/copies")
    this.onPoll()
  }

  showCopies() {
    const matches = this.matcher()
    const all = this.copiesByKey = new Map()
    for (const one of [...this.worstCopies, ...(this.omittedCopies ? this.polledCopies : [])]) {
      const key = `${one.channel} ${one.direction}`
      if (!all.has(key)) all.set(key, { ...one, key, rank: all.size })
    }
    const found = [...all.values()].filter((one) => matches(one.channel, one.stream, copyType(one)))
    const omitted = this.missingCopies()
    this.copies.show(found)
    byId("copies").hidden = !found.length && !omitted
    showOmitted(byId("copies"), omitted)
  }

  show(event) {
    const nodes = readNodes(event)
    this.nodes.show(nodes)
    this.oldestReportAt = Date.now() - 1000 * Math.max(...nodes.map((one) => one.reportAgeS))
    this.hasMirrors = event.has_mirrors
    if (!hasFindings(event)) return // the last rows remain, and their stamps mark them as old
    this.worstCopies = event.copies
    this.omittedCopies = event.copies_omitted
    this.showCopies()

    // A channel's next move can begin before the previous one is over.
    this.moves.show(event.moves.map((one) => ({ ...one, key: [one.channel, one.from, one.to].join(" ") })))
    byId("moves").hidden = !event.moves.length
    showOmitted(byId("moves"), event.moves_omitted)
  }
}
