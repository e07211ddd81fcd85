package main

// libraryMutants returns bugs in the locks, updates and mirrors of the Go client.
func libraryMutants() []*mutant {
	return []*mutant{
		{
			name:    "lock-outlives-its-key",
			breaks:  "the context of a lock ends before another caller can have it",
			changes: in("client/lock.go", "l.spec.ttl - l.spec.ttl/5 - age", "2*l.spec.ttl - age"),
			killers: by("./tests/virtual", "TestLocksUpdatesAndMirrors"),
		},
		{
			name:    "update-repeats-applied-writes",
			breaks:  "an Update whose answer is lost takes effect once",
			changes: in("client/update.go", "return outcome == Applied, nil", "return false, nil"),
			killers: by("./tests/virtual", "TestLocksUpdatesAndMirrors"),
		},
	}
}
