// Decides what the header says about the page as a whole. It says "Live" only if all visible data is current.

const CHECK_INTERVAL_MS = 250
const REPORT_INTERVAL_MS = 2000

// Returns why the node that has sent `event` knows of nobody who serves clients, or "".
function leaderAlert(event) {
  const ignoresLeader = (one) => one.kind === "diverged" && one.node === event.node_id
  if (!event.problems.some((one) => one.kind === "no_quorum" || ignoresLeader(one))) return ""
  return event.state === "FT_STANDBY" ? "No active server" : "No leader"
}

// Returns whether `event` has the results of a leader's checks of the channels, consumers, mirrors and moves.
function hasFindings(event) {
  return event.copies != null
}

class LiveStatus {
  // `onEventsExpiry` is called when the events have stopped. `onLeaderChange` is called when another node serves the
  // clients, when none does any more, and when one does again.
  constructor(traffic, { onEventsExpiry, onLeaderChange }) {
    this.traffic = traffic
    this.onLeaderChange = onLeaderChange
    this.events = new Feed("node's status", onEventsExpiry)
    this.reports = new Feed("leader's report") // a follower's events repeat the last one
    this.findings = new Feed("leader's findings") // the mirrors, sources and moves
    this.stamps = []
    this.leadership = null
    this.alert = ""
    this.disconnection = "Connecting…" // "" while connected
    setInterval(() => this.draw(), CHECK_INTERVAL_MS)
  }

  get isConnected() {
    return !this.disconnection
  }

  stamp(section, feeds, options) {
    this.stamps.push(new Stamp(section, feeds, options))
  }

  show(event) {
    this.disconnection = ""
    this.alert = leaderAlert(event)
    this.events.succeed(EVENT_INTERVAL_MS)
    const reportedAt = Date.now() - 1000 * (event.leader_report_age_s ?? 0)
    this.reports.succeed(REPORT_INTERVAL_MS, reportedAt)
    if (hasFindings(event)) this.findings.succeed(REPORT_INTERVAL_MS, reportedAt)
    else this.findings.fail("no report from a leader")

    const leader = event.nodes.find((one) => one.role === "Leader")
    const leadership = JSON.stringify([this.alert, leader?.id, event.counted_since])
    if (this.leadership !== null && leadership !== this.leadership) this.onLeaderChange()
    this.leadership = leadership
  }

  showDisconnected(text) {
    this.disconnection = text
    this.events.fail("not connected")
    this.draw()
  }

  draw() {
    for (const { feeds } of this.stamps) for (const feed of feeds) feed.check()
    for (const stamp of this.stamps) stamp.draw()
    const text = this.text()
    document.body.classList.toggle("is-lost", !this.isConnected && this.events.isOld)
    byId("status").classList.toggle("alert", this.isConnected && !["Live", "Loading…"].includes(text))
    setText(byId("status"), text)
  }

  text() {
    if (this.disconnection) return this.disconnection
    if (this.events.isOld) return "Node not responding"
    if (this.alert) return this.alert
    if (this.reports.isOld) return "Leader not responding"

    const visible = this.stamps.filter(({ section }) => section.offsetParent)
    const feeds = [...new Set(visible.flatMap((stamp) => stamp.feeds))]
    if (this.traffic.isNeeded) feeds.push(this.traffic.feed) // it has no stamp, because its old values are removed
    const old = feeds.filter((feed) => feed.isOld)
    if (old.length) return `Not up to date: ${old.map((feed) => feed.name).sort().join(", ")}`
    if (fallbackReason()) return "This node's data only"
    return feeds.some((feed) => feed.readAt === null) ? "Loading…" : "Live"
  }
}
