package main

// commandMutants returns bugs in the output of commands, of the health service and of a
// stand-alone peer.
func commandMutants() []*mutant {
	const commands = "./cmd/flotilla"
	return []*mutant{
		{
			name:    "ready-before-caught-up",
			breaks:  "a restarted node is ready only when it has caught up",
			changes: in("node/host.go", "\t\tn.readiness.AddExisting(record.ID)\n", ""),
			killers: by("./node", "TestReadyMeansCaughtUp"),
		},
		{
			name:    "command-delivered-with-wrong-term",
			breaks:  "a command is delivered with its own term",
			changes: in("raft/peer/applier.go", ", CommandTerm: int(d.entries[i].Term)", ""),
			killers: by("./raft/peer", "TestTermOfACommand"),
		},
		{
			name:    "binary-keys-look-equal-in-json",
			breaks:  "JSON output distinguishes keys that are not valid UTF-8",
			changes: in("cmd/flotilla/internal/cli/text.go", "if utf8.ValidString(key) {", "if true || utf8.ValidString(key) {"),
			killers: by(commands, "TestBinaryKeys"),
		},
		{
			name:    "silence-reported-as-protocol-mismatch",
			breaks:  "a server that is paused is not reported as speaking another protocol",
			changes: in("internal/ops/admin/probe.go", "return protocolNone", "return protocolClosed"),
			killers: by(commands, "TestSilentServer"),
		},
		{
			name:    "dead-servers-waited-for",
			breaks:  "a command does not wait for servers that refuse connections",
			changes: in("internal/ops/admin/kv.go", "time.Since(began) < StartGrace", "time.Since(began) < time.Hour"),
			killers: by(commands, "TestWrongPorts"),
		},
		{
			name:    "waits-at-former-leaders-shown-in-status",
			breaks:  "status shows only the transactions that wait at the current leaders",
			changes: in("shardctrler/status.go", "if isLeaderOf(r.node, groups, w.Group) {", "if true {"),
			killers: by("./shardctrler", "TestTxnWaitsComeFromPresentLeaders"),
		},
		{
			name:    "groups-stay-reported-as-led",
			breaks:  "a node tells an observer which groups it does not lead any more",
			changes: in("shardctrler/revisions.go", "report.Left = append(report.Left, uint64(g.id))", ""),
			killers: by("./shardctrler", "TestObserverSeesTheSame"),
		},
		{
			name:    "unnoticed-loss-of-quorum",
			breaks:  "the changes that a host reports include sleeping leaders that have lost their quorum",
			changes: in("raft/multiraft/elections.go", "w.noteChange(r)", ""),
			killers: by("./raft/multiraft", "TestChangesLeadToTheStatuses"),
		},
	}
}
