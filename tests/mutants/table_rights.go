package main

// rightMutants returns bugs in the key permissions of a user's programs (Redis commands that run
// together), requests and watches. The guard is a check that the key space calls before each access
// to a key.
func rightMutants() []*mutant {
	const (
		program = "internal/keys/access/checker.go"
		keys    = "internal/keys/access/keys.go"
		guard   = "internal/keys/keyspace/guard.go"
		batch   = "shardkv/internal/batches/rights.go"
		permit  = "shardkv/internal/requests/permit.go"
		server  = "shardkv/rights.go"
	)
	inBatches := func(test string) []killer { return by("./shardkv/internal/batches", test) }
	var (
		programs   = inBatches("TestRandomProgramsKeepToTheirRights")
		rules      = by("./shardkv/internal/requests", "TestWhichRulesARequestNeeds")
		watchRules = by("./shardkv/internal/requests", "TestWhichRulesAWatchNeeds")
		requests   = by("./shardkv", "TestRandomRequestsKeepToTheirRights")
		scans      = by("./shardkv", "TestAScanHasExactlyTheReadableKeys")
		watches    = by("./shardkv", "TestAWatchHasExactlyTheReadableKeys")
		revoked    = by("./shardkv", "TestAWatchEndsWithItsRight")
		userNaming = by("./shardkv", "TestOnlyANodeNamesAUser")
	)
	return []*mutant{
		{
			name:    "rights-command-not-checked",
			breaks:  "each command is checked before it runs",
			changes: in("internal/redis/commands/command.go", "if env.Rights != nil {", "if false {"),
			killers: programs,
		},
		{
			name:    "rights-listing-shows-all-keys",
			breaks:  "a listing in a program includes only readable keys",
			changes: in("internal/keys/keyspace/names.go", "s.guard == nil || s.guard.Shows", "true || s.guard.Shows"),
			killers: programs,
		},
		{
			name:    "rights-denial-not-final",
			breaks:  "a program that the guard has stopped has no effect",
			changes: in("shardkv/internal/batches/program.go", "if err := env.Space.Denied(); err != nil {", "if err := env.Space.Denied(); false {"),
			killers: programs,
		},
		{
			name:    "rights-key-opened-without-check",
			breaks:  "the guard is asked before a key is opened",
			changes: in(guard, "err = s.guard.Open(name)", "_ = s.guard.Open(name)"),
			killers: programs,
		},
		{
			name:    "rights-denied-key-loaded",
			breaks:  "a key that the guard refuses is not loaded",
			changes: in(guard, "\t\treturn New(EmptySource{}, s.now).Stored(name)\n", ""),
			killers: programs,
		},
		{
			name:    "rights-key-changed-without-check",
			breaks:  "the guard is asked before a key changes",
			changes: in(guard, "s.deny(s.guard.Change(k.name))", "s.deny(nil)"),
			killers: programs,
		},
		{
			name:    "rights-pages-need-rights",
			breaks:  "changing a page needs only the right to its key",
			changes: in(guard, " && !keyname.IsPage(k.name)", " && !keyname.IsPage(nil)"),
			killers: programs,
		},
		{
			name:    "rights-refused-command-runs",
			breaks:  "a command that is refused does not run",
			changes: in(program, "\t\treturn c.refuse(r)\n", "\t\tc.refuse(r)\n"),
			killers: programs,
		},
		{
			name:    "rights-unknown-command-allowed",
			breaks:  "no rule allows an internal command of leaders",
			changes: in(program, "return c, &Refusal{User: u.Name, Reason: ReasonCommand, Object: truncateName(args[0])}", "return c, nil"),
			killers: inBatches("TestAUserCannotSweep"),
		},
		{
			name:    "rights-xclaim-without-read",
			breaks:  "XCLAIM needs the right to read",
			changes: in("internal/keys/access/permit.go", "case \"xclaim\", \"xautoclaim\":", "case \"xautoclaim\":"),
			killers: programs,
		},
		{
			name:    "rights-zadd-incr-without-read",
			breaks:  "ZADD INCR needs the right to read",
			changes: in("internal/keys/access/permit.go", "case \"zadd\":", "case \"\":"),
			killers: programs,
		},
		{
			name:    "rights-check-in-script-always-allows",
			breaks:  "redis.acl_check_cmd answers for the user",
			changes: in(program, "return r == nil", "return r == nil || true"),
			killers: inBatches("TestAScriptCanAskForItsRights"),
		},
		{
			name:    "rights-listing-shows-write-only-keys",
			breaks:  "a listing leaves out keys that may only be written",
			changes: in(program, "bool { return c.mayUse(catalog.Read, storedName) }", "bool { return c.mayUse(0, storedName) }"),
			killers: programs,
		},
		{
			name:    "rights-opens-write-only-key-not-named",
			breaks:  "a write-only key is opened only for a command that has it as an argument",
			changes: in(program, " && c.isArgumentKey(storedName) {", " {"),
			killers: programs,
		},
		{
			name:    "rights-opens-in-any-database",
			breaks:  "a key that a command names is opened only in the user's databases",
			changes: in(program, "c.mayUse(0, storedName) && ", ""),
			killers: inBatches("TestOnlyANamedKeyOpensWithoutTheRightToRead"),
		},
		{
			name:    "rights-keeps-key-names-of-previous-command",
			breaks:  "the keys that one command names give no rights to the next command",
			changes: in(program, "	c.argumentKeys = nil\n", ""),
			killers: programs,
		},
		{
			name:    "rights-lets-read-only-key-change",
			breaks:  "a change needs the right to write",
			changes: in(program, "if c.mayUse(catalog.Write, storedName) {", "if c.mayUse(0, storedName) {"),
			killers: programs,
		},
		{
			name:    "rights-pattern-counts-in-any-database",
			breaks:  "a key pattern applies only in the databases of its selector",
			changes: in(keys, "s.allowsDatabase(db) && s.allowsKey(name, use) {", "s.allowsKey(name, use) {"),
			killers: programs,
		},
		{
			name:    "rights-program-without-guard",
			breaks:  "the key space has a guard while a user's command runs",
			changes: in(batch, "\tenv.Space.Guard(rights)\n", ""),
			killers: programs,
		},
		{
			name:    "rights-script-not-checked",
			breaks:  "EVAL is checked like any command",
			changes: in(batch, "if c.Once != nil || c.isScript() {", "if c.Once != nil {"),
			killers: programs,
		},
		{
			name:    "rights-receipt-without-right",
			breaks:  "a recorded reply needs the rights of its command",
			changes: in(batch, "if c.Once != nil || c.isScript() {", "if c.isScript() {"),
			killers: inBatches("TestAReceiptNeedsTheRightsOfItsCommand"),
		},
		{
			name:    "rights-receipt-of-other-user",
			breaks:  "a recorded reply is returned only to the same user",
			changes: in(batch, "slices.Concat(c.Once.Digest, []byte(c.User))", "slices.Concat(c.Once.Digest)"),
			killers: inBatches("TestAReceiptNeedsTheRightsOfItsCommand"),
		},
		{
			name:    "rights-guard-outlives-command",
			breaks:  "the guard is removed when its command ends",
			changes: in(batch, "\t\tenv.Space.Guard(nil)\n", ""),
			killers: inBatches("TestRightsEndWithTheirCommand"),
		},
		{
			name:    "rights-user-outlives-command",
			breaks:  "a user's rights are removed when the user's command ends",
			changes: in(batch, "\t\tenv.Rights = nil\n", ""),
			killers: inBatches("TestRightsEndWithTheirCommand"),
		},
		{
			name:    "rights-pattern-matches-page-name",
			breaks:  "no pattern matches the name of a page",
			changes: in(keys, "return !isHidden && s.allowsKey(name, use)", "return (isHidden || true) && s.allowsKey(name, use)"),
			killers: rules,
		},
		{
			name:    "rights-operation-without-command",
			breaks:  "an operation needs the right to the Redis command that corresponds to it",
			changes: in(keys, "case command != nil && !s.commands.allowed.has(command):", "case false:"),
			killers: rules,
		},
		{
			name:    "rights-operation-in-any-database",
			breaks:  "an operation needs the right to its database",
			changes: in(keys, "case !s.allowsDatabase(db):", "case false:"),
			killers: rules,
		},
		{
			name:    "rights-operation-on-any-key",
			breaks:  "an operation needs the right to its key",
			changes: in(keys, "case !allowsKey(s):", "case false:"),
			killers: rules,
		},
		{
			name:    "rights-prefix-checked-as-a-key",
			breaks:  "an operation on a range needs the rights to all of its keys",
			changes: in(keys, "return s.allowsPrefix(prefix, use) }", "return s.allowsKey(prefix, use) }"),
			killers: rules,
		},
		{
			name:    "rights-listing-without-read",
			breaks:  "a listing needs a key pattern with the right to read",
			changes: in(keys, "return p.use&catalog.Read != 0 && (", "return ("),
			killers: rules,
		},
		{
			name:    "rights-watch-of-names-without-scan",
			breaks:  "a watch of names needs SCAN",
			changes: in(keys, "bool { return s.commands.allowed.has(e) }", "bool { return true }"),
			killers: watchRules,
		},
		{
			name:    "rights-users-record-program-responses",
			breaks:  "only nodes record the responses of programs",
			changes: in(permit, "case len(q.Programs) > 0, ", "case "),
			killers: rules,
		},
		{
			name:    "rights-users-record-responses-in-transaction",
			breaks:  "only nodes record responses in a transaction",
			changes: in(permit, "if len(p.GetPrograms()) > 0 {", "if false {"),
			killers: rules,
		},
		{
			name:    "rights-users-prepare-redis-commands",
			breaks:  "only nodes may send a Prepare for Redis commands",
			changes: in(permit, " t.GetRuns(),", ""),
			killers: rules,
		},
		{
			name:    "rights-users-ask-for-verdict",
			breaks:  "only nodes may ask for the decision on a transaction",
			changes: in(permit, " t.GetStep() == flotillav1.Txn_ASK,", ""),
			killers: rules,
		},
		{
			name:    "rights-users-commit-participant",
			breaks:  "only nodes tell a participant to commit",
			changes: in(permit, "t.Verdict != flotillav1.Txn_ABORTED", "false"),
			killers: rules,
		},
		{
			name:    "rights-parts-unchecked",
			breaks:  "the parts of a transaction are checked",
			changes: in(permit, "p.GetOtherwise()); r != nil {", "p.GetOtherwise()); false {"),
			killers: rules,
		},
		{
			name:    "rights-else-branch-of-part-unchecked",
			breaks:  "both branches of a part are checked",
			changes: in(permit, "p.GetOps(), p.GetOtherwise())", "p.GetOps())"),
			killers: rules,
		},
		{
			name:    "rights-else-branch-unchecked",
			breaks:  "both branches of a request are checked",
			changes: in(permit, "q.Ops, q.Otherwise)", "q.Ops)"),
			killers: rules,
		},
		{
			name:    "rights-compare-unchecked",
			breaks:  "a compare needs a right to its key",
			changes: in(permit, "u.PermitKey(nil, neededAccess, c.GetKey()); r != nil {", "u.PermitKey(nil, neededAccess, c.GetKey()); false {"),
			killers: rules,
		},
		{
			name:    "rights-value-compared-without-read",
			breaks:  "a compare of a value needs the right to read",
			changes: in(permit, "neededAccess := catalog.Read", "neededAccess := catalog.Use(0)"),
			killers: rules,
		},
		{
			name:    "rights-filtered-scan-allowed-with-other-operations",
			breaks:  "a scan is filtered by the user's rights only if it is the request's only operation",
			changes: in(permit, "len(q.Ops) != 1 ||", "len(q.Ops) == 0 ||"),
			killers: rules,
		},
		{
			name:    "rights-filtered-scan-allowed-with-else-branch",
			breaks:  "a scan is filtered by the user's rights only if the request has no other branch",
			changes: in(permit, " || len(q.Compares)+len(q.Otherwise) > 0", ""),
			killers: rules,
		},
		{
			name:    "rights-filtered-scan-allowed-in-transaction",
			breaks:  "a scan is filtered by the user's rights only outside of transactions",
			changes: in(permit, "if q.Txn != nil || len", "if len"),
			killers: rules,
		},
		{
			name:    "rights-scan-of-all-databases",
			breaks:  "a filtered scan stays in one database",
			changes: in(permit, "return inOneDatabase && permitOp", "return (inOneDatabase || true) && permitOp"),
			killers: rules,
		},
		{
			name:    "rights-get-checked-as-exists",
			breaks:  "a get with the value needs the right to read",
			changes: in(permit, "o.Get.GetNoValue() && ", ""),
			killers: requests,
		},
		{
			name:    "rights-put-returns-previous-value-without-read",
			breaks:  "the previous value of a put needs the right to read",
			changes: in(permit, "p.GetPrevious() || ", ""),
			killers: rules,
		},
		{
			name:    "rights-failed-put-reveals-value",
			breaks:  "a put that returns the value when it fails needs the right to read",
			changes: in(permit, ">= flotillav1.Put_IF_VERSION", "> flotillav1.Put_IF_VERSION"),
			killers: rules,
		},
		{
			name:    "rights-users-put-stored-forms",
			breaks:  "only nodes may write a value in its internal encoding",
			changes: in(permit, "p.GetType() == 0 {", "true {"),
			killers: rules,
		},
		{
			name:    "rights-delete-returns-previous-value-without-read",
			breaks:  "the previous value of a delete needs the right to read",
			changes: in(permit, "o.Delete.GetPrevious() || ", ""),
			killers: rules,
		},
		{
			name:    "rights-failed-delete-reveals-value",
			breaks:  "a delete that returns the value when it fails needs the right to read",
			changes: in(permit, " || o.Delete.GetVersion() != 0", ""),
			killers: rules,
		},
		{
			name:    "rights-append-without-write",
			breaks:  "an append needs the right to write",
			changes: in(permit, "appendCommand, catalog.Write", "appendCommand, 0"),
			killers: rules,
		},
		{
			name:    "rights-incr-without-read",
			breaks:  "an increment needs the right to read",
			changes: in(permit, "incrCommand, readWrite", "incrCommand, catalog.Write"),
			killers: rules,
		},
		{
			name:    "rights-expire-without-write",
			breaks:  "an expiry needs the right to write",
			changes: in(permit, "expireCommand, catalog.Write", "expireCommand, 0"),
			killers: rules,
		},
		{
			name:    "rights-unknown-operation-allowed",
			breaks:  "Permit refuses operations that it does not know",
			changes: in(permit, "o.Run)\n\t}\n\treturn access.RefuseNodeOnly(u.Name, \"this operation\")", "o.Run)\n\t}\n\treturn nil"),
			killers: rules,
		},
		{
			name:    "rights-reserved-range-counts-as-first-database",
			breaks:  "a range that starts among reserved names does not belong to database 0",
			changes: in(permit, "if db == 0 && keyname.IsReserved(start) {", "if false {"),
			killers: rules,
		},
		{
			name:    "rights-reserved-prefix-counts-as-first-database",
			breaks:  "a reserved prefix does not belong to database 0",
			changes: in(permit, "if keyname.IsHidden(storedPrefix) {", "if false {"),
			killers: rules,
		},
		{
			name:    "rights-clear-all-checked-as-flushdb",
			breaks:  "a clear without bounds needs the right to all databases",
			changes: in(permit, " || len(c.GetStart())+len(c.GetEnd())+len(c.GetPrefix()) == 0", ""),
			killers: rules,
		},
		{
			name:    "rights-flush-without-write",
			breaks:  "a clear of a database needs the right to write",
			changes: in(permit, "flushCommand, catalog.Write", "flushCommand, 0"),
			killers: rules,
		},
		{
			name:    "rights-clear-without-write",
			breaks:  "a clear of a prefix needs the right to write",
			changes: in(permit, "delCommand, catalog.Write, db", "delCommand, 0, db"),
			killers: rules,
		},
		{
			name:    "rights-redis-command-locks-before-check",
			breaks:  "a Redis command is checked before its keys are locked",
			changes: in(permit, "run.Args); r != nil {", "run.Args); false {"),
			killers: rules,
		},
		{
			name:    "rights-redis-command-locks-any-key",
			breaks:  "a Redis command declares only keys of its user",
			changes: in(permit, "u.PermitKey(nil, 0, key); r != nil {", "u.PermitKey(nil, 0, key); false {"),
			killers: rules,
		},
		{
			name:    "rights-receipt-at-any-key",
			breaks:  "a receipt needs the right to write its key",
			changes: in(permit, "nil, catalog.Write, once.Key", "nil, 0, once.Key"),
			killers: rules,
		},
		{
			name:    "rights-watch-of-any-key",
			breaks:  "a watch of a key needs the right to read it",
			changes: in(permit, "getCommand, catalog.Read, q.GetKey()", "getCommand, 0, q.GetKey()"),
			killers: watchRules,
		},
		{
			name:    "rights-watch-of-all-databases",
			breaks:  "a watch of a prefix stays in one database",
			changes: in(permit, "case !inOneDatabase && !u.Unrestricted():", "case !inOneDatabase && false:"),
			killers: watchRules,
		},
		{
			name:    "rights-client-names-another-user",
			breaks:  "a client cannot run a command in the name of another user",
			changes: in(permit, "\trun.User = u.Name\n", ""),
			killers: requests,
		},
		{
			name:    "rights-disabled-user-watches",
			breaks:  "a disabled user cannot watch",
			changes: in(permit, "case !u.On:", "case false:"),
			killers: revoked,
		},
		{
			name:    "rights-scan-skips-readable-keys",
			breaks:  "a scan continues at the first prefix that the user may read",
			changes: in(keys, "(!found || bytes.Compare(p.prefix, next) < 0)", "true"),
			killers: by("./shardkv", "TestAScanPassesManyUnreadableKeys"),
		},
		{
			name:    "rights-request-unchecked",
			breaks:  "each request of a user is checked",
			changes: in(server, "if r := requests.Permit(u, q); r != nil {", "if r := requests.Permit(u, q); false {"),
			killers: requests,
		},
		{
			name:    "rights-disabled-user-makes-requests",
			breaks:  "a disabled user cannot make requests",
			changes: in(server, "if !u.On {", "if false {"),
			killers: userNaming,
		},
		{
			name:    "rights-unrestricted-user-names-another",
			breaks:  "only nodes may choose the user in whose name a command runs",
			changes: in(server, "run.User = \"\"", ""),
			killers: userNaming,
		},
		{
			name:    "rights-node-uses-outdated-rules",
			breaks:  "a node does not use older rules than the sender of a command has seen",
			changes: in("shardkv/submit.go", "r.Program != nil && r.Program.UserRevision >", "false && r.Program.UserRevision >"),
			killers: userNaming,
		},
		{
			name:    "rights-scan-unfiltered",
			breaks:  "a page of a scan has only readable keys",
			changes: in("shardkv/filtered_scan.go", "if f.mayRead(pair.Key) && ", "if "),
			killers: scans,
		},
		{
			name:    "rights-scan-counts-unreadable-keys",
			breaks:  "a page of a scan counts only readable keys",
			changes: in("shardkv/filtered_scan.go", "result.Count = uint64(len(f.page.pairs) + f.page.counted)", ""),
			killers: scans,
		},
		{
			name:    "rights-unrouted-request-is-not-checked",
			breaks:  "the node that forwards a request checks its caller's rights",
			changes: in("shardkv/submit.go", "if !c.authorize(user, q) {", "if !isUnrouted && !c.authorize(user, q) {"),
			killers: by("./tests/virtual", "TestRequestsWithoutAGroupHaveOnlyTheRightsOfTheirUser"),
		},
		{
			name:    "rights-scan-reveals-next-key",
			breaks:  "a page of a scan names only a readable key as the next key",
			changes: in("shardkv/filtered_scan.go", "case !f.merges() && f.mayRead(result.Next) && ", "case !f.merges() && "),
			killers: scans,
		},
		{
			name:    "rights-watch-begins-unchecked",
			breaks:  "a watch is checked before it begins",
			changes: in("shardkv/watch.go", "caller.User(), q); refusal != nil {", "nil, q); refusal != nil {"),
			killers: revoked,
		},
		{
			name:    "rights-watch-outlives-right",
			breaks:  "a watch ends when its user loses the right to it",
			changes: in(server, "refuseWatch(caller, u, q); refusal != nil {", "refuseWatch(caller, nil, q); refusal != nil {"),
			killers: revoked,
		},
		{
			name:    "rights-watch-unfiltered",
			breaks:  "a watch has only readable keys",
			changes: in(server, "return !u.MayStored(catalog.Read, e.Key)", "return !u.MayStored(0, e.Key)"),
			killers: watches,
		},
		{
			name:    "rights-clear-reveals-start-of-range",
			breaks:  "the start of a cleared range reveals no name that the user may not see",
			changes: in(server, "\t\te.Key = start\n", "\t\t_ = start\n"),
			killers: watches,
		},
		{
			name:    "rights-clear-reveals-end-of-range",
			breaks:  "the end of a cleared range reveals no name that the user may not see",
			changes: in(server, "e.End, _ = firstReadable", "_, _ = firstReadable"),
			killers: watches,
		},
		{
			name:    "rights-clear-reveals-prefix",
			breaks:  "a watch reports the clear of a prefix only if the user may read keys with that prefix",
			changes: in(server, " || !bytes.HasPrefix(start, e.Prefix)", ""),
			killers: watches,
		},
	}
}

// userMutants returns bugs in the permissions of Redis clients and operators.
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
			changes: in("shardctrler/orders.go", "ID: stamp.ID, After: stamp.After,", "ID: stamp.ID + uint64(s.Applied), After: s.LastReceipt(),"),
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
		{
			name:    "usage-ignores-patterns",
			breaks:  "usage counts only keys that the user may read",
			changes: in("shardkv/internal/sampling/keys.go", "g.user.MayStored(catalog.Read, name)", "g.user.MayStored(catalog.Read, name) || true"),
			killers: by("./shardkv/internal/sampling", "TestOnlyReadableKeysCount"),
		},
	}
}
