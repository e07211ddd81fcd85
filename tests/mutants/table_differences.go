package main

// differenceMutants returns bugs that make a reply of the Redis port differ from that of Redis.
func differenceMutants() []*mutant {
	return []*mutant{
		{
			name:    "failed-set-returns-an-empty-string",
			breaks:  "SET with NX and GET fails if it cannot return the value that it has found",
			changes: in("internal/redis/resp/results.go", "return missingValueFault(keyspace.Kind(r.GetType()))", `return ""`),
			killers: by("./tests/virtual", "TestTranslatedCommandsAreAsInRedis"),
		},
		{
			name:    "blocked-client-is-listed-without-its-name",
			breaks:  "CLIENT LIST shows the commands that a client has sent before it blocked",
			changes: in("internal/redis/resp/blocking.go", "j.c.updateProfile(j.cmd)", ""),
			killers: by("./internal/redis/resp", "TestClientListShowsABlockedClient"),
		},
	}
}
