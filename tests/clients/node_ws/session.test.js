// Tests how a WebSocket opens and closes, and calls other than watches.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { b64, connect, post, put } from './socket.js';

// Skips tests of features that etcd does not have.
const revgateOnly = { skip: process.env.ORIGINAL ? 'etcd does not support this' : false };

test('selects the subprotocol of a token without the token', async () => {
    const socket = await connect('/v3/watch', ['Bearer', 'some.token']);
    assert.equal(socket.ws.protocol, 'Bearer');
    assert.equal((await socket.create({ key: b64('token'), watch_id: 1 })).watch_id, '1');
});

test('selects neither a subprotocol nor compression by default', async () => {
    const socket = await connect();
    assert.equal(socket.ws.protocol, '');
    assert.equal(socket.ws.extensions, '');
});

test('answers a ping with its payload', async () => {
    const socket = await connect();
    socket.ws.ping('are you there');
    const [data] = await once(socket.ws, 'pong');
    assert.equal(data.toString(), 'are you there');
});

test('answers a close frame', revgateOnly, async () => {
    const socket = await connect();
    await socket.create({ key: b64('close'), watch_id: 1 });
    assert.deepEqual((await socket.close(1000, 'done')).code, 1000);
});

for (const [what, message] of [
    ['not JSON', 'nonsense'],
    ['of the wrong type', '{"create_request": {"key": 7}}'],
    ['not valid base64', '{"create_request": {"key": "***"}}'],
]) {
    test(`rejects a message that is ${what}, and keeps the other watches`, revgateOnly, async () => {
        const socket = await connect();
        await socket.create({ key: b64('malformed'), watch_id: 1 });
        socket.ws.send(message);
        const refusal = await socket.result();
        assert.deepEqual([refusal.watch_id, refusal.canceled], ['-1', true]);
        assert.match(refusal.cancel_reason, /malformed request/);
        await put('malformed', 'x');
        assert.deepEqual(await socket.events(1), [['1', 'PUT', 'malformed', 'x']]);
    });
}

test('a malformed message does not affect other sockets', revgateOnly, async () => {
    const [good, bad] = [await connect(), await connect()];
    await good.create({ key: b64('neighbour'), watch_id: 1 });
    bad.ws.send('{');
    bad.ws.send(']');
    assert.equal((await bad.result()).canceled, true);
    await put('neighbour', 'x');
    assert.deepEqual(await good.events(1), [['1', 'PUT', 'neighbour', 'x']]);
});

test('renews a lease with each message', async () => {
    const { ID: id } = await post('/v3/lease/grant', { TTL: 60 });
    const socket = await connect('/v3/lease/keepalive');
    for (let round = 0; round < 3; round += 1) {
        socket.send({ ID: id });
        const kept = await socket.result();
        assert.deepEqual([kept.ID, kept.TTL], [id, '60']);
    }
    await post('/v3/lease/revoke', { ID: id });
    socket.send({ ID: id });
    assert.equal((await socket.result()).TTL, undefined);
});

test('answers a unary call with one message', revgateOnly, async () => {
    await put('unary', 'x');
    const socket = await connect('/v3/kv/range');
    socket.send({ key: b64('unary') });
    const answer = await socket.next();
    assert.deepEqual([answer.count, answer.kvs[0].value], ['1', b64('x')]);
    assert.equal((await socket.end()).code, 1000);
});

test('survives clients that disconnect without a close frame', async () => {
    const sockets = await Promise.all(Array.from({ length: 50 }, () => connect()));
    await Promise.all(sockets.map((socket) => socket.create({ key: b64('vanish'), watch_id: 1 })));
    for (const socket of sockets) socket.ws.terminate();
    const survivor = await connect();
    await survivor.create({ key: b64('vanish'), watch_id: 1 });
    await put('vanish', 'x');
    assert.deepEqual(await survivor.events(1), [['1', 'PUT', 'vanish', 'x']]);
});
