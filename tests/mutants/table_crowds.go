package main

// crowdMutants returns bugs that show when a node or a link is overloaded.
func crowdMutants() []*mutant {
	return []*mutant{
		{
			name:    "crowd-repeats-queued",
			breaks:  "a request that waits behind others is not sent again",
			changes: in("client/routing/router.go", " || r.waitsInBacklog(now, c)", ""),
			killers: by("./tests/virtual", "TestASlowLinkCarriesEachValueOnce"),
		},
		{
			name:    "crowd-lock-needs-watch",
			breaks:  "locks and blocking commands poll if they get no watch",
			changes: in("client/poll.go", "s.endsIfBusy = true", "s.endsIfBusy = false"),
			killers: by("./tests/virtual", "TestLocksAndBlockingCommandsNeedNoWatch"),
		},
		{
			name:    "crowd-scripts-keep-capacity",
			breaks:  "a cached script has no spare capacity",
			changes: in("internal/redis/script/shrink.go", "append([]T(nil), s...)", "s"),
			killers: by("./internal/redis/script", "TestTheCacheKeepsToItsSize"),
		},
		{
			name:    "crowd-etcd-buffers",
			breaks:  "an etcd response gets a buffer of about its size",
			changes: in("internal/etcd/door/outbox.go", "wire.Marshal(v)", "o.CodecV2.Marshal(v)"),
			killers: by("./internal/etcd/door", "TestAResponseTakesAtMostTwiceItsSize"),
		},
	}
}
