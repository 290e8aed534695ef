// Rewords the errors of the member. Their texts are those of etcd, which its client libraries depend on.

/** @type {[RegExp, string][]} */
const WORDINGS = [
	[/^required revision has been compacted.*/, "A compaction has removed this part of the history."],
	[/^required revision is a future revision/, "The store has not reached this revision yet."],
	[/^database space exceeded$/, "The store is full. Delete keys, or raise its quota."],
	[/^database space exceeded for/, "The write exceeds the quota for"],
	[/^no leader$/, "This member has no quorum, so it accepts no logins and no writes. "
		+ "Try again when it reaches most members."],
	[/^(request timed out|context deadline exceeded).*/, "The cluster did not respond in time. It may have no quorum."],
	[/^received message larger.*/, "The request is too large."],
	[/^requested lease not found/, "The lease has ended."],
];

/** @param {string} text */
export function reword(text) {
	const reason = text.replace(/^((etcdserver|mvcc|grpc|auth|bcrypt): )+/, "");
	return WORDINGS.reduce((result, [pattern, wording]) => result.replace(pattern, wording), reason)
		.replace(/^[a-z]/, letter => letter.toUpperCase());
}
