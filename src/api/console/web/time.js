// Conversions between the times of the store (RFC 3339) and the time zone of the viewer.

export const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Returns a time in the viewer's zone, such as "2026-12-25 09:30:00", or "" for no valid time. */
export function localTime(time = "") {
	const date = new Date(time);
	return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toJSON()?.slice(0, 19).replace("T", " ") ?? "";
}

/** Converts a typed time for `?at=`. Durations and times with a zone stay as they are. @param {string} text */
export function parseTime(text, now = new Date()) {
	if (/^-\d.*[a-z]$/.test(text)) return text;
	const [, day = localTime(now.toJSON()).slice(0, 10), minute, second = ":00", fraction = "", zone] =
		text.toUpperCase().replace(/(^|[T ])(\d:)/, "$10$2")
			.match(/^(?:(\d{4}-\d\d-\d\d)[T ])?(\d\d:\d\d)(?:(:\d\d)(\.\d+)?)? ?(Z|[+-]\d\d:\d\d)?$/) ?? [];
	if (!minute || zone && !text.startsWith(day)) {
		throw new Error(`"${text}" is neither a revision nor a time such as 2026-12-25 09:30 or -10m.`);
	}
	const time = `${day}T${minute}${second}${fraction}`;
	if (zone) return time + zone;
	// `Date` moves 30 February, and the hour that daylight saving time skips, to another time.
	if (localTime(time) !== `${day} ${minute}${second}`) throw new Error(`The time ${text} does not exist in ${ZONE}.`);
	return new Date(time).toJSON();
}
