// JSON that keeps users' numbers. A JavaScript number would change 1234567890123456789 and 10.0.

/** The members of responses that hold a user's own JSON. `old` and `new` are the two sides of a change. */
const USERS_OWN = new Set(["args", "result", "job_template", "old", "new"]);

/** Valid JSON that is sent as it was typed. */
export class JsonText {
  constructor(text) {
    this.text = text;
  }
}

/** Return whether a value is a JSON object, and not one of the stand-ins for text. */
export function isMap(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value) && !JSON.isRawJSON(value) && !(value instanceof JsonText);
}

/** Parse a response. In users' own JSON, a number that would change is raw JSON, which JSON.stringify writes unchanged. */
export function parseJson(text) {
  const keepSpelling = (_, value, { source }) => (typeof value === "number" && String(value) !== source ? JSON.rawJSON(source) : value);
  return withNumbers(JSON.parse(text, keepSpelling));
}

function withNumbers(value) {
  if (JSON.isRawJSON(value)) return Number(value.rawJSON);
  if (Array.isArray(value)) return value.map(withNumbers);
  if (!isMap(value)) return value;
  return Object.fromEntries(Object.entries(value).map(([name, member]) => [name, USERS_OWN.has(name) ? member : withNumbers(member)]));
}

/** Like JSON.stringify, but insert the text of each JsonText. */
export function toJson(value) {
  if (value instanceof JsonText) return value.text;
  if (Array.isArray(value)) return `[${value.map(toJson).join(",")}]`;
  if (!isMap(value)) return JSON.stringify(value);
  const members = Object.entries(value).filter(([, member]) => member !== undefined);
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${toJson(member)}`).join(",")}}`;
}
