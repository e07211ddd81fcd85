package main

// admitMutants returns bugs in the admission that all ports share.
func admitMutants() []*mutant {
	return []*mutant{
		{
			name:    "admit-drops-write-of-disconnected-client",
			breaks:  "a large Redis write runs even if its client has disconnected",
			changes: in("internal/redis/resp/admission.go", "owner.TakeEvenIfGone", "owner.Take"),
			killers: by("./internal/redis/resp", "TestALargeWriteRunsAfterItsClientHasGone"),
		},
		{
			name:    "admit-drops-upload-of-disconnected-client",
			breaks:  "a large Redis write is read to its end even if its client has disconnected",
			changes: in("internal/flow/admit/upload.go", "return wait(u.owner.gate.Anonymous())", "return err"),
			killers: by("./internal/redis/resp", "TestALargeWriteRunsAfterItsClientHasGone"),
		},
		{
			name:    "admit-ignores-reserved-memory",
			breaks:  "memory that is reserved for a request does not count as free",
			changes: in("internal/flow/admit/memory.go", " - g.memory.reserved\n", "\n"),
			killers: by("./internal/flow/admit", "TestWorkWaitsForReservationsAndTheHeap"),
		},
		{
			name:    "admit-lets-large-request-skip-the-queue",
			breaks:  "a large request does not overtake waiting ones",
			changes: in("internal/flow/admit/memory.go", "g.memory.queue.length == 0 && bytes <= g.free()", "bytes <= g.free()"),
			killers: by("./internal/flow/admit", "TestWorkWaitsForReservationsAndTheHeap"),
		},
		{
			name:    "admit-runs-huge-request-with-others",
			breaks:  "a request that needs more memory than the ceiling runs alone",
			changes: in("internal/flow/admit/reclaimer.go", " && g.memory.reserved == g.memory.smallReserved", ""),
			killers: by("./internal/flow/admit", "TestAHugeRequestRunsAloneOrIsRefused"),
		},
		{
			name:    "admit-disconnects-slow-reader",
			breaks:  "a client that still reads is not disconnected",
			changes: in("internal/flow/admit/reclaimer.go", " || transferred-lastProgress.bytes >= AllowanceMax", ""),
			killers: by("./internal/flow/admit", "TestOnlyAStalledClientIsDisconnected"),
		},
		{
			name:    "admit-ignores-awaited-bytes",
			breaks:  "the bytes that a client may send do not count as free",
			changes: in("internal/flow/admit/memory.go", " - g.uploads.awaitedBytes", ""),
			killers: by("./internal/flow/admit", "TestAStepCountsBeforeItArrives"),
		},
		{
			name:    "admit-lets-partial-requests-fill-the-memory",
			breaks:  "partial requests leave the memory that they need to finish",
			changes: in("internal/flow/admit/upload.go", "bytes <= freeAfter {", "bytes <= freeAfter || true {"),
			killers: by("./internal/flow/admit", "TestPartialUploadsAllFinishWithinTheBudget"),
		},
		{
			name:    "admit-is-unfair-between-users",
			breaks:  "users take turns in getting memory",
			changes: in("internal/flow/admit/queue.go", "u.servedCost += int64(cost)", ""),
			killers: by("./internal/flow/admit", "TestTheQueueIsFair"),
		},
		{
			name:    "admit-starves-large-request",
			breaks:  "small requests cannot starve a large one",
			changes: in("internal/flow/admit/queue.go", "u.clock += int64(cost / max(u.flows, 1))", ""),
			killers: by("./internal/flow/admit", "TestTheQueueIsFair"),
		},
		{
			name:    "admit-gives-one-connection-all-watch-memory",
			breaks:  "one connection cannot take all the memory for watches",
			changes: in("internal/flow/admit/standing.go", "o.standingBytes+bytes <= freeBytes && ", ""),
			killers: by("./internal/flow/admit", "TestWatchesLeaveRoomForOthers"),
		},
	}
}
