// Sends requests to this node, and through it to the leader. Shows a notice while the node answers for itself instead.

const FALLBACKS = new Map() // for each endpoint, why its last response was not the leader's, or null if it was

// A relative URL would inherit the `user:password@` of the page's URL, which `fetch` rejects. The browser still sends
// the credentials with which it has loaded the page.
function fetchFromNode(path, options) {
  return fetch(new URL(path, location.origin + location.pathname), options)
}

async function fetchFromLeader(url) {
  const [endpoint, query = ""] = url.split("?")
  const options = { signal: AbortSignal.timeout(TIMEOUT_MS), cache: "no-store" }
  const response = await fetchFromNode(`${endpoint}?leader=1&${query}`, options)
  FALLBACKS.set(endpoint, response.headers.get("Stan-Fallback"))

  // Only these two are polled in every view. The reason of another endpoint could be long out of date.
  const reason = FALLBACKS.get("channelsz") ?? FALLBACKS.get("clientsz")
  const notice = `This page shows only what this node knows, without the leader's rates and counts: ${reason}.`
  setText(byId("fallback"), reason ? notice : "")
  return response
}

// The fields of an event that only the leader has. They are requested separately, so that no event waits for it.
class LeaderTraffic {
  constructor() {
    this.fields = {}
    this.isLoading = false
  }

  // Returns `event` with the leader's latest values, and requests those for the next event.
  complete(event) {
    const isFollower = event.node_id && event.pending == null
    if (!isFollower) this.fields = {}
    else if (!this.isLoading) this.load()
    return { ...event, ...this.fields }
  }

  async load() {
    this.isLoading = true
    try {
      this.fields = await (await fetchFromLeader("console/traffic")).json()
    } catch (error) {
      console.info(`traffic: ${error.message}`)
      this.fields = {}
    }
    this.isLoading = false
  }
}
