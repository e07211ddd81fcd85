package main

// eventMutants returns bugs in the record of what people did.
func eventMutants() []*mutant {
	const topology, eachClear = "./shardctrler/internal/topology", "TestEachClearHasOneEventWithATimeToRestore"
	return []*mutant{
		{
			name:    "events-flush-precedes-its-time",
			breaks:  "a restore to the time of a FLUSHDB has all keys",
			changes: in("internal/keys/clears/clearlog/recorder.go", "r.options.ShareMoment(before + 1)", ""),
			killers: by("./tests/virtual", eachClear),
		},
		{
			name:    "events-clear-precedes-its-time",
			breaks:  "a restore to the time of a Clear has all keys",
			changes: in("shardkv/clears.go", "moment = before + 1", ""),
			killers: by("./tests/virtual", eachClear),
		},
		{
			name:    "events-flood-pushes-out-other-clears",
			breaks:  "a repeated clear pushes out only itself",
			changes: in("shardctrler/internal/topology/events.go", "surplusOf(cleared, clearEventsMax)", "cleared[:max(0, len(cleared)-clearEventsMax)]"),
			killers: by(topology, "TestFloodsPushOutOnlyThemselves"),
		},
		{
			name:    "events-show-a-forbidden-prefix",
			breaks:  "an event names only keys that the caller may read",
			changes: in("node/internal/guard/events.go", "return u.ReadsPrefix(int(r.Database), r.Prefix)", "return true"),
			killers: by("./node/internal/guard", "TestEventsNameOnlyWhatTheCallerMayRead"),
		},
	}
}
