package goal

import "time"

// leaderlessGrace is how long a group must lack a leader before the user hears of it. A poll also finds none while a leader
// hands over, or while a group is created or removed. That takes a few round trips, and so less than this even between
// distant zones.
const leaderlessGrace = 2 * time.Second

// noteFilter decides when the user hears of a blocker.
type noteFilter struct {
	// announced is the text that the user has heard last. It is empty once nothing holds the goal up.
	announced string
	// leaderlessSince says since when a group has lacked a leader. It has only the groups of the last poll.
	leaderlessSince map[uint64]time.Time
}

// isDue takes the blocker of each poll, and reports whether the user should hear of it now.
func (a *noteFilter) isDue(h blocker, now time.Time) bool {
	isMomentary := len(h.leaderless) > 0
	leaderlessSince := make(map[uint64]time.Time, len(h.leaderless))
	for _, group := range h.leaderless {
		since, ok := a.leaderlessSince[group]
		if !ok {
			since = now
		}
		leaderlessSince[group] = since
		if now.Sub(since) >= leaderlessGrace {
			isMomentary = false
		}
	}
	a.leaderlessSince = leaderlessSince
	if isMomentary || h.text == a.announced {
		return false
	}
	a.announced = h.text
	return h.text != ""
}

// missPoll takes a poll that has failed. Nothing shows that a group lacked a leader meanwhile.
func (a *noteFilter) missPoll() {
	a.leaderlessSince = nil
}
