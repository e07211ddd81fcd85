package main

// admitMutants returns bugs in the admission that all ports share.
func admitMutants() []*mutant {
	return []*mutant{
		{
			name:    "admit-drops-write-of-gone",
			breaks:  "a large Redis write runs even if its client has disconnected",
			changes: in("resp/admission.go", "owner.TakeEvenIfGone", "owner.Take"),
			killers: by("./resp", "TestALargeWriteRunsAfterItsClientHasGone"),
		},
		{
			name:    "admit-ignores-promises",
			breaks:  "memory that is promised to a request does not count as free",
			changes: in("internal/base/admit/memory.go", " - g.memory.promised\n", "\n"),
			killers: by("./internal/base/admit", "TestWorkWaitsForPromisesAndTheHeap"),
		},
		{
			name:    "admit-passes-queue",
			breaks:  "a large request does not overtake waiting ones",
			changes: in("internal/base/admit/memory.go", "g.memory.queue.length == 0 && bytes <= g.free()", "bytes <= g.free()"),
			killers: by("./internal/base/admit", "TestWorkWaitsForPromisesAndTheHeap"),
		},
		{
			name:    "admit-huge-not-alone",
			breaks:  "a request that needs more memory than the ceiling runs alone",
			changes: in("internal/base/admit/relief.go", " && g.memory.promised == g.memory.modestPromised", ""),
			killers: by("./internal/base/admit", "TestAHugeRequestRunsAloneOrIsRefused"),
		},
		{
			name:    "admit-evicts-slow",
			breaks:  "a client that still reads is not disconnected",
			changes: in("internal/base/admit/relief.go", " || transferred-lastProgress.bytes >= Small", ""),
			killers: by("./internal/base/admit", "TestOnlyAStalledClientIsDisconnected"),
		},
		{
			name:    "admit-users-unfair",
			breaks:  "users take turns",
			changes: in("internal/base/admit/queue.go", "u.servedCost += int64(cost)", ""),
			killers: by("./internal/base/admit", "TestTheQueueIsFair"),
		},
		{
			name:    "admit-large-starves",
			breaks:  "small requests cannot starve a large one",
			changes: in("internal/base/admit/queue.go", "u.clock += int64(cost / max(u.flows, 1))", ""),
			killers: by("./internal/base/admit", "TestTheQueueIsFair"),
		},
		{
			name:    "admit-watches-take-all",
			breaks:  "one connection cannot take all the memory for watches",
			changes: in("internal/base/admit/standing.go", "o.reserved+bytes <= freeBytes && ", ""),
			killers: by("./internal/base/admit", "TestWatchesLeaveRoomForOthers"),
		},
	}
}
