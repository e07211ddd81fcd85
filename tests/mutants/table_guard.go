package main

// guardMutants returns bugs in what decides who may call a node.
func guardMutants() []*mutant {
	const guard = "./internal/guard"
	return []*mutant{
		{
			name:    "guard-client-certificate-is-a-node",
			breaks:  "only a certificate for servers can be that of a node",
			changes: in("internal/guard/caller.go", "if m == nil || !c.isServer() {", "if m == nil {"),
			killers: by(guard, "TestWhoIsWho"),
		},
	}
}
