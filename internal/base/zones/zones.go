// Package zones has the zone placement rule that the planner and the cluster reports share.
package zones

// Fit reports whether the given number of voters can be placed so that a majority survives the loss of any one zone.
// nodes holds the number of nodes in each zone.
func Fit(voters int, nodes map[string]int) bool {
	places := 0
	for _, n := range nodes {
		places += min(n, (voters-1)/2)
	}
	return places >= voters
}
