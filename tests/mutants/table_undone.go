package main

// undoneMutants returns bugs in how operations fail, and in what their failure undoes.
func undoneMutants() []*mutant {
	return []*mutant{
		{
			name:    "veto-is-not-passed-on",
			breaks:  "a participant's failure undoes the transaction",
			changes: in("internal/routing/commit.go", "txn.OpsFail = txn.OpsFail || !f.GetOtherwise()", ""),
			killers: by("./tests/sim", "TestUndoneBundles"),
		},
		{
			name:    "veto-of-the-other-branch-counts",
			breaks:  "a failure counts only in the branch that the compares select",
			changes: in("shardkv/internal/machine/txn_parts.go", "(compared && c.OpsFail) ||", "c.OpsFail ||"),
			killers: by("./shardkv/internal/machine", "TestTheHomeUndoesOnlyTheSelectedBranch"),
		},
		{
			name:    "trial-misses-earlier-writes",
			breaks:  "a trial sees the earlier operations of its branch",
			changes: in("shardkv/internal/machine/trial.go", "f.dropsWrites = i == len(ops)-1", "f.dropsWrites = true"),
			killers: by("./shardkv/internal/machine", "TestATrialSeesEarlierOperations"),
		},
		{
			name:    "txn-commits-a-part",
			breaks:  "by default, a Txn changes nothing if an operation fails",
			changes: in("client/txn.go", "isUndoable := !t.independently &&", "isUndoable := false && !t.independently &&"),
			killers: by("./client", "TestAllOrNothingOnANode"),
		},
		{
			name:    "operation-replaces-etcd",
			breaks:  "no operation of a client changes the key of a virtual etcd",
			changes: in("shardkv/internal/machine/etcd_guard.go", "exists && isEtcdType(old.Type), err", "exists && false, err"),
			killers: by("./tests/virtual", "TestOnlyItsOwnCommandDeletesAVirtualEtcd"),
		},
		{
			name:    "command-replaces-etcd",
			breaks:  "no Redis command changes the key of a virtual etcd",
			changes: in("internal/keys/keyspace/guard.go", "if s.guardsEtcds && k.isEtcd() {", "if false {"),
			killers: by("./tests/virtual", "TestOnlyItsOwnCommandDeletesAVirtualEtcd"),
		},
		{
			name:    "write-finds-lapsed-hash",
			breaks:  "writes take a hash for absent if all its fields have expired",
			changes: in("shardkv/internal/machine/fields.go", "\treturn !isFound\n", "\treturn !isFound && false\n"),
			killers: by("./tests/virtual", "TestWritesFindNoHashWhoseFieldsHaveExpired"),
		},
	}
}
