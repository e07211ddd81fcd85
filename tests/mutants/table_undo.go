package main

// undoMutants returns bugs with which undoing a delete does harm.
func undoMutants() []*mutant {
	return []*mutant{
		{
			name:    "restore-brings-locks-back",
			breaks:  "a live restore gives no lock a second holder",
			changes: in("internal/keys/presence/presence.go", "if expiry != 0 && lockqueue", "if expiry < 0 && lockqueue"),
			killers: by("./cmd/flotilla", "TestUndoBringsNoLockBack"),
		},
		{
			name:    "restore-brings-workers-back",
			breaks:  "a live restore adds no entry to the table of a set",
			changes: in("internal/keys/presence/presence.go", `"}/table/worker/"`, `"}/table/nobody/"`),
			killers: by("./cmd/flotilla", "TestUndoBringsNoWorkerBack"),
		},
		{
			name:    "repair-removes-live-workers",
			breaks:  "the repair of a set's table deletes only the entries of workers that have ended",
			changes: in("internal/partitions/store/conflict.go", "holder.Token > entry.lease", "holder.Token != entry.lease"),
			killers: by("./client/partition", "TestALeaseThatHasReturnedCostsNoLiveWorkerItsEntry"),
		},
	}
}
