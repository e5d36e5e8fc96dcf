// The section on this node's disk: what takes the space, when each volume will be full, and which channels grow.

const DISK_POLL_MS = 5000
const DISK_ROWS = 10
const DISK_ALERT_S = 24 * 3600

const PART_LABELS = {
  messages: "Messages",
  store_overhead: "Store overhead",
  free_pages: "Free pages",
  journal: "Journal",
  streams: "JetStream streams",
  set_aside: "Set-aside files",
  copies: "Snapshots and compaction",
  archive: "Archive",
  original: "The original's files",
  other: "Other",
}

const OUTLOOKS = {
  unknown: () => "unknown",
  steady: () => "never at these rates, no channel or stream is growing on this volume",
  limited: (one) => `never at these rates, the limits stop growth at ${bytes(one.stops_at_bytes)}`,
  filling: (one) => `in ${duration(one.full_in_s)}, now growing by ${growthText(one)}`,
  full: () => "now",
}

const GROWTH_COLUMNS = [
  {
    title: "Channel", kind: "name", text: (one) => one.name, sortKey: (one) => one.name,
    view: (one) => ({ channel: one.name }), below: (one) => bytes(one.bytes),
  },
  { title: "Size", kind: "number", text: (one) => bytes(one.bytes), sortKey: (one) => one.bytes, isWideOnly: true },
  { title: "Growth", kind: "number", text: growthText, sortKey: (one) => -one.rank },
  { title: "Stops", kind: "phrase", text: stopText, sortKey: (one) => one.stops_in_s ?? Infinity },
]

function growthText({ growth_bytes_per_s: growth }) {
  return growth == null ? UNKNOWN : `${growth < 0 ? "-" : ""}${bytes(Math.abs(growth))}/s`
}

function stopText(one) {
  if (one.stops_in_s) return `in ${duration(one.stops_in_s)} at ${bytes(one.stops_at_bytes)} (${one.limit})`
  if (one.limit) return `has reached ${one.limit}`
  return one.growth_bytes_per_s > 0 ? "never: no limit" : UNKNOWN
}

function createVolume(volume) {
  const { used_bytes: used, size_bytes: size, free_bytes: free, reserve_bytes: reserve } = volume
  const parts = Object.entries(volume.parts).filter(([, part]) => part).flatMap(([name, part]) => {
    const bar = createElement("dd", "share")
    bar.style.width = `${(100 * part) / used}%`
    return [createElement("dt", "", PART_LABELS[name]), createElement("dd", "number", bytes(part)), bar]
  })
  const space = `Volume: ${bytes(free)} of ${bytes(size)} free, including a reserve of ${bytes(reserve)}`
  const isSoon = (volume.full_in_s ?? Infinity) < DISK_ALERT_S
  return createElement(
    "article",
    "",
    createElement("p", "", createElement("strong", "", bytes(used)), ` in ${volume.directories.join(", ")}`),
    createElement("dl", "", ...parts),
    size ? createElement("p", "", space) : "",
    createElement("p", isSoon ? "alert" : "", `Full: ${OUTLOOKS[volume.outlook](volume)}`),
  )
}

class Disk {
  constructor() {
    this.table = new Table(byId("growth"), GROWTH_COLUMNS, { sort: 2 })
    this.usedBytes = null
    this.nodeId = "" // behind a load balancer, this may not be the node that sends the events
    this.document = null
    this.feed = new Feed("disk use", () => this.forgetRates())
    this.poller = new Poller(this.feed, () => this.poll(), DISK_POLL_MS)
  }

  // Polls only while the section is displayed, because each request makes the node measure its directories.
  run(shouldPoll) {
    return this.poller.run(() => shouldPoll() && byId("disk").offsetParent)
  }

  async poll() {
    const document = await this.poller.read(fetchFromNode, `diskz?limit=${DISK_ROWS}`)
    this.feed.check()
    this.document = document
    this.show(document)
  }

  // Keeps the sizes, but removes the growth rates and the forecasts that follow from them.
  forgetRates() {
    if (!this.document) return
    const volumes = this.document.volumes.map((one) => (one.outlook === "full" ? one : { ...one, outlook: "unknown" }))
    const channels = this.document.channels.map(({ name, bytes: size }) => ({ name, bytes: size }))
    this.show({ ...this.document, volumes, channels })
  }

  show({ node_id: nodeId, notes, volumes, channels, total_channels: total }) {
    this.nodeId = nodeId
    setText(byId("disk-title"), `Disk use of ${nodeId ? `node ${printable(nodeId)}` : "this node"}`)
    this.usedBytes = volumes.length ? volumes.reduce((sum, one) => sum + one.used_bytes, 0) : null
    setText(byId("disk-notes"), notes.join(" "))
    const elements = volumes.map(createVolume)
    const text = elements.map((one) => one.textContent).join("")
    if (text !== byId("volumes").textContent) byId("volumes").replaceChildren(...elements) // keeps a selection
    this.table.show(channels.map((one, rank) => ({ ...one, rank, key: one.name })))
    showOmitted(byId("growth"), total - channels.length)
  }
}
