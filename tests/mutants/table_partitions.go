package main

// partitionMutants returns bugs in package client/partition.
func partitionMutants() []*mutant {
	const pkg = "./client/partition"
	underFaults := func(output string) []killer {
		return []killer{{pkg: "./tests/virtual", test: "TestPartitionsHaveOneWriter", wantOutput: output}}
	}
	return []*mutant{
		{
			name:    "partition-held-ignores-the-token",
			breaks:  "after a holder's first write, no earlier holder's write takes effect",
			changes: in("client/partition/partition.go", "client.VersionIs(p.set.fenceKey(p.id), p.token)", "client.Exists(p.set.fenceKey(p.id))"),
			killers: underFaults("a late write took effect"),
		},
		{
			name:    "partition-dead-worker-stays",
			breaks:  "every partition gets an owner",
			changes: in("client/partition/membership.go", "err == nil && holder.Token == 0", "err == nil && holder.Token == 0 && failures < 0"),
			killers: underFaults("not every partition has its owner"),
		},
		{
			name:    "partition-late-claim-wins",
			breaks:  "a former owner cannot overwrite the fence of a later one",
			changes: in("client/partition/partition.go", "[]byte(worker), client.IfVersion(fence.Version))", "append(fence.Value, worker...))"),
			killers: by(pkg, "TestALateClaimDoesNotFenceTheNextOwner"),
		},
		{
			name:    "partition-claim-without-a-lease",
			breaks:  "a worker that has lost its lease claims nothing",
			changes: in("client/partition/partition.go", "tx.Require(p.lease.Held())", "tx.Require()"),
			killers: by(pkg, "TestAClaimNeedsItsLease"),
		},
		{
			name:    "partition-handed-over-during-work",
			breaks:  "an orderly hand-over waits for the work on the partition",
			changes: in("client/partition/holdings.go", "h == nil || h.isOverdue", "h == nil || h.deadline != nil"),
			killers: by(pkg, "TestAHandOverWaitsForDo"),
		},
		{
			name:    "partition-youngest-get-the-remainder",
			breaks:  "a join moves as few partitions as possible",
			changes: in("client/partition/table.go", "if position < t.partitions", "if len(staying)-1-position < t.partitions"),
			killers: byRapid(pkg, "TestAChangeMovesAsFewPartitionsAsPossible"),
		},
	}
}
