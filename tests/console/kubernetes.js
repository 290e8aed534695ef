// Values as an API server of Kubernetes stores them, with one character per byte.

const varint = value =>
  value < 128 ? String.fromCharCode(value) : String.fromCharCode(value % 128 + 128) + varint(Math.floor(value / 128));
const integer = (number, value) => varint(number * 8) + varint(value);
const field = (number, ...parts) => varint(number * 8 + 2) + varint(parts.join("").length) + parts.join("");
const wrap = (apiVersion, kind, ...fields) =>
  `k8s\0${field(1, field(1, apiVersion), field(2, kind))}${field(2, ...fields)}`;

const metadata = (name, manager) => field(1, field(1, name), field(3, "shop"),
  field(17, field(1, manager), field(2, "Update"), field(4, integer(1, 1_790_000_000))));

export function deployment(replicas, image, manager) {
  const template = field(3, field(2, field(2, field(1, "web"), field(2, image))));
  return wrap("apps/v1", "Deployment", metadata("web", manager), field(2, integer(1, replicas), template));
}

export const secret = password =>
  wrap("v1", "Secret", metadata("db", "kubectl"), field(2, field(1, "password"), field(2, password)));

/** Returns a custom resource, which is stored as JSON. */
export const report = (name, text) => JSON.stringify({
  apiVersion: "example.com/v1",
  kind: "Report",
  metadata: { name, managedFields: [{ manager: "report-operator", time: "2026-09-21T14:13:20Z" }] },
  text,
});
