// Keeps the scroll position at a reload. The browser cannot, because the page is short until its data has arrived.

const RESTORE_MS = 10000

// Returns to the saved position whenever the page resizes, until it has its former height or the user acts.
// A taller page may still shrink, which would move the position.
function restoreScrolling({ top, height }) {
  const observer = new ResizeObserver(() => {
    scrollTo(0, top)
    if (document.body.offsetHeight === height) observer.disconnect()
  })
  const stop = () => observer.disconnect()
  observer.observe(document.body)
  for (const type of ["keydown", "pointerdown", "wheel", "popstate"]) addEventListener(type, stop, { once: true })
  setTimeout(stop, RESTORE_MS) // dragging the scroll bar causes none of these events
}

function keepScrollPosition() {
  const isReload = performance.getEntriesByType("navigation")[0]?.type === "reload"
  try {
    const storage = sessionStorage // a browser that blocks cookies throws here
    if (isReload && storage.scrolling) restoreScrolling(JSON.parse(storage.scrolling))
    addEventListener("pagehide", () => {
      storage.scrolling = JSON.stringify({ top: scrollY, height: document.body.offsetHeight })
    })
  } catch (error) {
    console.info(`storage: ${error.message}`)
  }
}
