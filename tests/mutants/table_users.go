package main

// userMutants returns bugs in the permissions of Redis clients.
func userMutants() []*mutant {
	return []*mutant{
		{
			name:    "redis-command-unchecked",
			breaks:  "a Redis command is checked when it arrives",
			changes: in("internal/redis/resp/reader.go", "j.args, c.nextDatabase()); refusal != nil {", "j.args, c.nextDatabase()); false {"),
			killers: by("./internal/redis/resp", "TestCommandsAreCheckedWhenTheyArrive"),
		},
		{
			name:    "exec-unchecked",
			breaks:  "queued commands are checked again at EXEC",
			changes: in("internal/redis/resp/multi.go", "j.c.session.database); r != nil {", "j.c.session.database); false {"),
			killers: by("./internal/redis/resp", "TestATransactionIsCheckedInItsDatabaseAndAtExec"),
		},
		{
			name:    "queued-command-checked-in-old-database",
			breaks:  "a queued command is checked in the database that the transaction has selected",
			changes: in("internal/redis/resp/transaction.go", "return c.session.tx.database", "return c.session.database"),
			killers: by("./internal/redis/resp", "TestATransactionIsCheckedInItsDatabaseAndAtExec"),
		},
		{
			name:    "command-names-no-user",
			breaks:  "a command for a leader names its user",
			changes: in("internal/redis/resp/job.go", "j.c.mailbox.login.attachUser(op)", ""),
			killers: by("./internal/redis/resp", "TestCommandsForLeadersNameTheUser"),
		},
		{
			name:    "waiter-names-no-user",
			breaks:  "the command of a client that has waited also names its user",
			changes: in("internal/redis/resp/waitcall.go", "p.conn.mailbox.login.attachUser(op)", ""),
			killers: by("./internal/redis/resp", "TestCommandsForLeadersNameTheUser"),
		},
		{
			name:    "scan-reveals-all-keys",
			breaks:  "listings include only keys that the user may read",
			changes: in("internal/redis/resp/keyspace.go", "j.c.mailbox.login.maySee(db, name)", "db >= 0"),
			killers: by("./internal/redis/resp", "TestListingsHaveOnlyReadableKeys"),
		},
		{
			name:    "scan-pages-reveal-all-keys",
			breaks:  "the pages of SCAN include only keys that the user may read",
			changes: in("internal/redis/resp/scan.go", "w.j.c.mailbox.login.maySee(w.Database, name)", "true"),
			killers: by("./internal/redis/resp", "TestListingsHaveOnlyReadableKeys"),
		},
		{
			name:    "dbsize-counts-all-keys",
			breaks:  "DBSIZE counts only keys that the user may read",
			changes: in("internal/redis/resp/keyspace.go", "needsNames := u != nil &&", "needsNames := false &&"),
			killers: by("./internal/redis/resp", "TestListingsHaveOnlyReadableKeys"),
		},
		{
			name:    "invalidations-reveal-all-keys",
			breaks:  "a client that tracks prefixes is notified only of keys that it may read",
			changes: in("internal/redis/resp/internal/tracking/table.go", "t.client.Sees(db, []byte(key))", "true"),
			killers: by("./internal/redis/resp", "TestClientsAreNotifiedOnlyOfReadableKeys"),
		},
		{
			name:    "notifications-reveal-all-keys",
			breaks:  "a subscriber to notifications is notified only of keys that it may read",
			changes: in("internal/redis/resp/notifications.go", "s.login.maySee(c.Database, []byte(c.Key))", "s != nil"),
			killers: by("./internal/redis/resp", "TestClientsAreNotifiedOnlyOfReadableKeys"),
		},
		{
			name:    "monitor-reveals-all-keys",
			breaks:  "a monitor sees only keys that it may read",
			changes: in("internal/redis/resp/monitor.go", "&& !mayShowTo(u, c, cmd, args)", "&& false"),
			killers: by("./internal/redis/resp", "TestClientsAreNotifiedOnlyOfReadableKeys"),
		},
		{
			name:    "login-outlives-password",
			breaks:  "a connection ends if its credentials are no longer valid",
			changes: in("internal/redis/resp/review.go", "&& !c.accepts(t, u, l.credentials)", "&& false"),
			killers: append(by("./internal/redis/resp", "TestChangedRightsApplyToOpenConnections"), by("./tests/virtual", "TestRevokedUsersAreRefused")...),
		},
		{
			name:    "subscription-outlives-right",
			breaks:  "a connection ends if its user loses the right to one of its subscriptions",
			changes: in("internal/redis/resp/review.go", "!c.subs.isPermittedFor(u) ||", ""),
			killers: by("./internal/redis/resp", "TestChangedRightsApplyToOpenConnections"),
		},
		{
			name:    "waiter-outlives-right",
			breaks:  "a blocked command that is no longer allowed gets an error",
			changes: in("internal/redis/resp/review.go", "c.server.blocked.unblock(c.id, r.Reply())", ""),
			killers: by("./internal/redis/resp", "TestChangedRightsApplyToOpenConnections"),
		},
		{
			name:    "any-password-for-default",
			breaks:  `if the user "default" has nopass, it needs the node's password`,
			changes: in("internal/keys/access/table.go", "return p.Among(g)", "return true"),
			killers: by("./internal/redis/resp", "TestThePasswordOfDefault"),
		},
		{
			name:    "order-without-number-applied-twice",
			breaks:  "an operator's request takes effect once",
			changes: in("shardctrler/orders.go", "if !s.Has(protocol.Level4) {", "if s.Has(protocol.Level1) {"),
			killers: by("./tests/virtual", "TestLateCopiesOfOrders"),
		},
		{
			name:   "order-delayed-undoes-later-one",
			breaks: "an operator's delayed request does not undo a later one",
			changes: in("shardctrler/internal/topology/receipts.go",
				"err = &OvertakenError{Latest: latest}", "err = nil"),
			killers: by("./tests/virtual", "TestAnAbandonedOrderDoesNotUndoALaterOne"),
		},
		{
			name:    "start-with-old-users",
			breaks:  "a node that starts fetches the latest users before it serves",
			changes: in("node/node.go", "n.users.Hold()", ""),
			killers: by("./tests/virtual", "TestANodeThatStartsAsksForTheUsers"),
		},
		{
			name:    "rights-never-time-out",
			breaks:  "a node refuses restricted users if it has not confirmed their rights within rights-timeout",
			changes: in("shardctrler/users.go", "c.suspendUsers(expired)", "c.suspendUsers(false)"),
			killers: by("./tests/virtual", "TestANodeThatStartsAsksForTheUsers"),
		},
		{
			name:    "clients-publish-on-sentinel-channels",
			breaks:  "only nodes may publish on Sentinel's channels",
			changes: in("internal/redis/resp/subscriber.go", "if !s.receives(m) {", "if false {"),
			killers: by("./internal/redis/resp", "TestOnlyNodesSpeakOnSentinelsChannels"),
		},
	}
}
