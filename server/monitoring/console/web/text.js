// Helpers that format numbers and create DOM elements. Names are untrusted input and are only ever inserted as text.

const grouped = new Intl.NumberFormat("en")
const precise = new Intl.NumberFormat("en", { maximumFractionDigits: 1 })
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]
const UNKNOWN = "–"

function integer(number) {
  return number == null ? UNKNOWN : grouped.format(number)
}

function rate(number) {
  if (number == null) return UNKNOWN
  return number < 100 ? precise.format(number) : grouped.format(Math.round(number))
}

function bytes(number) {
  if (number == null) return UNKNOWN
  let unit = 0
  while (number >= 1024 && unit < UNITS.length - 1) {
    number /= 1024
    unit += 1
  }
  return `${number < 10 && unit ? number.toFixed(1) : Math.round(number)} ${UNITS[unit]}`
}

function plural(number, noun) {
  return `${integer(number)} ${noun}${number === 1 ? "" : "s"}`
}

const byId = (id) => document.getElementById(id)

function createElement(tag, className = "", ...content) {
  const element = document.createElement(tag)
  if (className) element.className = className
  element.append(...content)
  return element
}

// Sets the text only if it has changed, so as not to disturb screen readers or the user's selection.
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text
}
