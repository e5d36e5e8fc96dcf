// Sends requests to this node, and through it to the leader. Shows a notice while the node answers for itself instead.

const EVENT_INTERVAL_MS = 1000
const FALLBACKS = new Map() // for each endpoint, why its last response was not the leader's, or null if it was

// A relative URL would inherit the `user:password@` of the page's URL, which `fetch` rejects. The browser still sends
// the credentials with which it has loaded the page.
function fetchFromNode(path, options) {
  return fetch(new URL(path, location.origin + location.pathname), options)
}

async function fetchFromLeader(url, options = { signal: AbortSignal.timeout(TIMEOUT_MS), cache: "no-store" }) {
  const [endpoint, query = ""] = url.split("?")
  const response = await fetchFromNode(`${endpoint}?leader=1&${query}`, options)
  const isFromNode = response.ok || response.status === 404 // a proxy's error says nothing about the leader
  if (isFromNode) FALLBACKS.set(endpoint, response.headers.get("Stan-Fallback"))

  const reason = fallbackReason()
  const notice = `This page shows only what this node knows, without the leader's rates and counts: ${reason}.`
  setText(byId("fallback"), reason ? notice : "")
  return response
}

// Only these two endpoints are polled in every view. The reason of another endpoint could be long out of date.
function fallbackReason() {
  return FALLBACKS.get("channelsz") ?? FALLBACKS.get("clientsz")
}

// The fields of an event that only the leader has. They are requested separately, so that no event waits for it.
class LeaderTraffic {
  constructor() {
    this.fields = {}
    this.isNeeded = false
    this.feed = new Feed("leader's totals", () => (this.fields = {}))
    this.poller = new Poller(this.feed, () => this.poll(), EVENT_INTERVAL_MS)
  }

  // Returns `event` with the leader's latest values, unless those are old.
  complete(event) {
    const isFollower = Boolean(event.node_id) && event.pending == null
    if (!isFollower || !this.isNeeded) this.clear()
    this.isNeeded = isFollower
    this.feed.check()
    return { ...event, ...this.fields }
  }

  clear() {
    this.fields = {}
    this.feed.reset()
  }

  async poll() {
    const fields = await this.poller.read(fetchFromLeader, "console/traffic")
    this.feed.check() // otherwise a late response would itself be discarded as old
    this.fields = fields
  }
}
