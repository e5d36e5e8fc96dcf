// Moves the keyboard focus: past long tables, and after Back to the link with which the user left the view.

// Focuses a section's heading, from which Tab continues into the section.
function focusHeading(section, options) {
  const heading = section.querySelector("h2")
  heading.tabIndex = -1
  heading.focus(options)
}

function focusFirstRow(section) {
  const first = section.querySelector("tbody :is(a[href], button)")
  if (first) first.focus()
  else focusHeading(section)
}

// Focuses the search field of the current view. Following the link would replace the place in the URL.
function skipToSearch(event) {
  event.preventDefault()
  const fields = ["search", "contains", "start", "details-title"].map(byId) // a moved durable's view has no field
  fields.find((field) => field.offsetParent).focus()
}

// Returns the links of a section that lead to `href`. Several consumers can link to the same channel.
function linksTo(section, href) {
  return [...section.querySelectorAll("a[href]")].filter((link) => link.getAttribute("href") === href)
}

// Stores the link that is being followed in the history entry that it leaves.
function rememberLink(event) {
  const link = event.target.closest("section a[href^='#']")
  const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey
  if (!link || opensElsewhere) return
  const section = link.closest("section")
  const href = link.getAttribute("href")
  const index = linksTo(section, href).indexOf(link)
  history.replaceState({ ...history.state, sectionId: section.id, href, index }, "")
}

// Focuses the remembered link. Its row can arrive later, or move while the list is loading, so the focus follows it
// until the user acts. While the row is not on the table's page, the section's heading has the focus.
function returnToLink({ sectionId, href, index }) {
  const section = byId(sectionId)
  let focused = null
  let hasScrolled = false
  const follow = () => {
    const hasUserMoved = focused && ![focused, document.body].includes(document.activeElement)
    if (hasUserMoved) return stop()
    const links = linksTo(section, href)
    const link = links[index] ?? links[0]
    if (link) link.focus({ preventScroll: hasScrolled })
    else focusHeading(section, { preventScroll: true })
    hasScrolled ||= Boolean(link)
    focused = document.activeElement
  }

  const observer = new MutationObserver(follow)
  const aborter = new AbortController()
  const stop = () => {
    observer.disconnect()
    aborter.abort()
  }
  observer.observe(section, { childList: true, subtree: true })
  for (const type of ["keydown", "pointerdown", "wheel", "popstate"]) {
    addEventListener(type, stop, { signal: aborter.signal })
  }
  follow()
}

function restoreFocus() {
  if (byId(history.state?.sectionId)) returnToLink(history.state)
}

// The element that had the focus is hidden with its view. A channel's or consumer's view focuses its own heading.
function focusNewView() {
  const isHidden = !document.activeElement.offsetParent
  if (isHidden && !place.view.channel) byId("cluster").focus({ preventScroll: true })
  restoreFocus()
}

function startKeyboard() {
  document.querySelector(".skip").addEventListener("click", skipToSearch)
  for (const button of byId("jumps").querySelectorAll("button")) {
    button.addEventListener("click", () => focusFirstRow(byId(button.value)))
  }
  addEventListener("click", rememberLink)
  addEventListener("hashchange", focusNewView)
  restoreFocus()
}
