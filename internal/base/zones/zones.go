// Package zones has the arithmetic of zones that the planner and the reports on a cluster must agree on.
package zones

// Fit reports whether so many voters can be placed so that the loss of any one zone leaves a majority. nodes
// has the number of nodes in each zone.
func Fit(voters int, nodes map[string]int) bool {
	places := 0
	for _, n := range nodes {
		places += min(n, (voters-1)/2)
	}
	return places >= voters
}
