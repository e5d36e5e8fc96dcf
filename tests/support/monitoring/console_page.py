"""Reads the tables, the banner and the layout of the web console in a browser."""

from tests.support.monitoring.browser import Page

PATH = "/streaming/console"

ROWS = "[...document.querySelectorAll('#{} tbody tr')].map((row) => [...row.cells].map((cell) => cell.innerText))"
"""A JavaScript expression for the texts of a table's cells."""

FACTS = "Object.fromEntries([...facts.children].map((one) => [...one.children].map((part) => part.innerText)))"
"""A JavaScript expression for the names and values in the view of a channel or consumer."""

BANNER = """[...document.querySelectorAll('#problems:not([hidden]) li')]
  .map((row) => ['.place', '.text', '.advice'].map((part) => row.querySelector(part)))
  .map((parts) => parts.map((part) => part.title || part.innerText))
  .filter(([, text]) => !text.includes('event loop was busy'))"""
"""The place, text and advice of each problem. High load is left out, because a busy test machine can cause it."""

OVERFLOWING = """[document.documentElement, ...document.querySelectorAll('section')]
  .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.id)"""
"""The parts of the page that need horizontal scrolling."""

FAINT = """(() => {
  const parts = (color) => color.match(/[0-9.]+/g).map(Number)
  const light = (color) => parts(color).slice(0, 3)
    .map((part) => part / 255)
    .map((part) => part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4)
    .reduce((sum, part, index) => sum + part * [0.2126, 0.7152, 0.0722][index], 0)
  const ground = (one) => {
    const color = getComputedStyle(one).backgroundColor
    return parts(color)[3] === 0 ? ground(one.parentElement) : color
  }
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT)
  const found = new Set()
  while (walker.nextNode()) {
    const one = walker.currentNode.parentElement
    if (!walker.currentNode.data.trim() || !one.checkVisibility()) continue
    const style = getComputedStyle(one)
    const [low, high] = [light(one.closest('svg') ? style.fill : style.color), light(ground(one))].sort((a, b) => a - b)
    if ((high + 0.05) / (low + 0.05) < 4.5) found.add(one.outerHTML)
  }
  return [...found]
})()"""
"""A JavaScript expression for the elements with less contrast than level AA of WCAG 2.2 (1.4.3) requires."""


async def rows(page: Page, table: str, count: int) -> list[list[str]]:
    """Wait until a table has the given number of rows, and return them."""
    return await page.until(ROWS.format(table), lambda found: len(found) == count)


async def banner(page: Page, *expected: tuple[str, str]) -> list[list[str]]:
    """Wait until the banner has exactly these problems, each given by a part of its place and of its text."""

    def is_expected(found: list[list[str]]) -> bool:
        return len(found) == len(expected) and all(
            any(place in row[0] and text in row[1] for row in found) for place, text in expected
        )

    return await page.until(BANNER, is_expected)
