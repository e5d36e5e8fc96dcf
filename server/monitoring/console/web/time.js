// Formats and parses times. The console uses UTC everywhere, and names the zone.

const UNIT_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000 }
const TIME_FORMS = "a time in UTC such as 2026-01-31 08:30, now, or how long ago, such as 90m"
const DATE_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d?:\d\d)(:\d\d)?(\.\d+)?)? ?(?:Z|UTC|([+-]\d\d):?(\d\d)?)?$/i

// Returns a text such as "2026-01-31 08:30:00.000 UTC", which `parseTime` accepts.
function utcDateTime(milliseconds) {
  return new Date(milliseconds).toISOString().replace("T", " ").replace("Z", " UTC")
}

// Returns the Unix time in milliseconds, or NaN.
function parseTime(text) {
  if (DATE_TIME.test(text)) return parseDateTime(text)
  if (!/^-?(\d+(\.\d+)?[dhms])+$/.test(text)) return NaN
  const parts = [...text.matchAll(/([\d.]+)(\w)/g)]
  return Math.round(parts.reduce((time, [, number, unit]) => time - number * UNIT_MS[unit], Date.now()))
}

function parseDateTime(text) {
  const [, date, minute = "00:00", second = ":00", fraction = "", zoneHours = "+00", zoneMinutes = "00"] =
    text.match(DATE_TIME)
  const written = `${date}T${minute.padStart(5, "0")}${second}`

  // Browsers read February 31 as a day in March.
  const exists = new Date(`${written}Z`).toJSON()?.startsWith(written)
  return exists ? Date.parse(`${written}${fraction}${zoneHours}:${zoneMinutes}`) : NaN
}
