// A TCP proxy in front of a peer port. It can hold back large transfers, while small requests continue.
import { connect, createServer } from "node:net";

export class PeerProxy {
  /** Number of bytes after which a connection delivers nothing more to the member. */
  #bytesMax = Infinity;
  #held = new Set();

  constructor(url, targetUrl) {
    this.server = createServer(caller => this.#forward(caller, new URL(targetUrl)));
    this.server.listen(Number(new URL(url).port), "127.0.0.1").unref();
  }

  #forward(caller, { hostname, port }) {
    const member = connect({ host: hostname, port: Number(port), noDelay: true });
    let bytes = 0;
    caller.setNoDelay().on("data", data => {
      member.write(data);
      bytes += data.length;
      if (bytes > this.#bytesMax) this.#held.add(caller.pause());
    });
    member.pipe(caller);
    for (const [one, other] of [[caller, member], [member, caller]]) {
      one.on("error", () => {}).on("close", () => other.destroy());
    }
  }

  holdAfter(bytes) {
    this.#bytesMax = bytes;
  }

  release() {
    this.#bytesMax = Infinity;
    for (const socket of this.#held) socket.resume();
    this.#held.clear();
  }
}
