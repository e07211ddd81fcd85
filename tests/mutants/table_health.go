package main

// healthMutants returns bugs in the health reports for operators.
func healthMutants() []*mutant {
	return []*mutant{
		{
			name:    "can-stop-accepts-half",
			breaks:  "all groups keep serving without the nodes that can-stop accepts",
			changes: in("internal/ops/report/canstop.go", "left := voters - len(lost);", "left := voters - len(lost) + 1;"),
			killers: by("./tests/sim", "TestPromisesAreTried"),
		},
		{
			name:    "no-zone-is-a-zone",
			breaks:  "a node without a zone may be in any zone",
			changes: in("internal/ops/report/survival.go", `byZone[zone]+byZone[""] > spare`, "byZone[zone] > spare"),
			killers: by("./internal/ops/report", "TestSurvival"),
		},
	}
}
