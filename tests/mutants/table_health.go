package main

// healthMutants returns bugs in what the cluster tells its operator.
func healthMutants() []*mutant {
	return []*mutant{
		{
			name:    "can-stop-accepts-half",
			breaks:  "all groups serve without the nodes that can stop",
			changes: in("internal/ops/report/canstop.go", "left := voters - len(lost);", "left := voters - len(lost) + 1;"),
			killers: by("./tests/sim", "TestPromisesAreTried"),
		},
		{
			name:    "no-zone-is-a-zone",
			breaks:  "a node without a zone may be in any",
			changes: in("internal/ops/report/survival.go", `byZone[zone]+byZone[""] > spare`, "byZone[zone] > spare"),
			killers: by("./internal/ops/report", "TestSurvival"),
		},
	}
}
