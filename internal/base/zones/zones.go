// Package zones has the zone placement rule that the planner and the cluster reports share.
package zones

// CanSurviveZoneLoss reports whether the given number of voters can be placed so that a majority survives the loss of any one zone.
// The map has the number of nodes in each zone.
func CanSurviveZoneLoss(voters int, nodesByZone map[string]int) bool {
	placeableVoters := 0
	for _, n := range nodesByZone {
		placeableVoters += min(n, (voters-1)/2)
	}
	return placeableVoters >= voters
}

// CanSurviveWithUnzoned is like CanSurviveZoneLoss. The zone "" has the nodes without a zone, which count as lost together
// with whichever zone fails.
func CanSurviveWithUnzoned(voters int, nodesByZone map[string]int) bool {
	mayFail := (voters - 1) / 2
	for unzonedVoters := range min(nodesByZone[""], mayFail) + 1 {
		slots := unzonedVoters
		for zone, n := range nodesByZone {
			if zone != "" {
				slots += min(n, mayFail-unzonedVoters)
			}
		}
		if slots >= voters {
			return true
		}
	}
	return false
}
