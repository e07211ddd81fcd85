package planner

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file decides which nodes are too slow to lead. It compares a node's reach (its round trip to a majority of a group)
// with that of its rivals, the fastest other voter of each of its groups. A node that is much slower is Distant if its zone
// explains that, and otherwise Slow. A finding that lasts becomes a verdict, which the config group records.
//
// No fixed limit suits both a rack and three continents, and the latency of requests is known only for the present
// leader. The price is that pings cannot tell a bad link from a queue that a busy node fills itself.

// verdictAfter is how long a node must seem slower than its recorded speed before that is recorded. The figures
// themselves take five seconds to show a change, and the leaders must have moved within 30.
const verdictAfter = 12 * time.Second

// lapseMax is how long a node may seem well without ending the wait for a verdict. Packets are lost at random, so a
// lossy link has good seconds too.
const lapseMax = 6 * time.Second

// threshold says when one round trip is much slower than another: its base (typical shortest time) or its peak (typical
// longest time) must be over factor times the other's, and exceed that by a margin.
type threshold struct {
	factor                 int
	baseMargin, peakMargin time.Duration
}

// thresholdFor returns a lower threshold if a recorded verdict is to be prolonged, and a higher one for a busier node.
func thresholdFor(prolongs, worksHarder bool) threshold {
	switch {
	case prolongs:
		// A node that stays close to the threshold must not come and go.
		return threshold{2, 10 * time.Millisecond, 40 * time.Millisecond}
	case worksHarder:
		// The node may fill its own links or processors. Another leader would then be just as slow.
		return threshold{3, 200 * time.Millisecond, 200 * time.Millisecond}
	}
	return threshold{3, 20 * time.Millisecond, 60 * time.Millisecond}
}

func (t threshold) isSlower(a, b topology.RoundTrip) bool {
	exceeds := func(a, b, margin time.Duration) bool { return a > time.Duration(t.factor)*b && a-b >= margin }
	return exceeds(a.Base, b.Base, t.baseMargin) || exceeds(a.Peak, b.Peak, t.peakMargin)
}

// speedJudge finds the speed of nodes at one moment.
type speedJudge struct {
	state        *topology.State
	work         map[raft.NodeID]Work
	standings    map[raft.NodeID]*topology.Standing
	betweenZones map[[2]string]topology.RoundTrip
}

// find returns the present speed of a node. If the figures do not tell, it returns the recorded speed.
func (j speedJudge) find(id raft.NodeID, recorded topology.SetSpeed) topology.SetSpeed {
	st, found := j.standings[id], topology.SetSpeed{Node: id}
	if st == nil {
		return found
	}
	if len(st.Rivals) == 0 {
		// Other voters are down. So compare the node with what they achieved before.
		before := topology.RoundTrip{Base: recorded.Best, Peak: recorded.Best}
		prolongs := recorded.Speed == topology.Distant || isUnusual(st.Own, topology.Reach{})
		if st.Own.Node == 0 || thresholdFor(prolongs, false /* worksHarder */).isSlower(st.Own.RoundTrip, before) {
			found.Speed = recorded.Speed
		}
		return found
	}
	found.Own, found.Best = st.Own.Peak, slices.MinFunc(st.Rivals, compareReaches).Peak
	groupsBehind, outworksMost := 0, j.outworksMost(id, st.Rivals)
	for _, rival := range st.Rivals {
		worksHarder := outworksMost || j.work[id].exceeds(j.work[rival.Node])
		prolongs := recorded.Speed == topology.Slow && isUnusual(st.Own, rival)
		if t := thresholdFor(prolongs, worksHarder); t.isSlower(st.Own.RoundTrip, rival.RoundTrip) && !j.isDistance(t, st.Own, rival) {
			found.Speed = topology.Slow
			return found
		}
		if thresholdFor(recorded.Speed == topology.Distant, worksHarder).isSlower(st.Own.RoundTrip, rival.RoundTrip) {
			groupsBehind++
		}
	}
	if 2*groupsBehind > len(st.Rivals) {
		found.Speed = topology.Distant
	}
	return found
}

// outworksMost reports whether a node works harder than most of its rivals. A few may be as busy, because they copy
// replicas too.
func (j speedJudge) outworksMost(id raft.NodeID, rivals []topology.Reach) bool {
	outworked := 0
	for _, rival := range rivals {
		if j.work[id].exceeds(j.work[rival.Node]) {
			outworked++
		}
	}
	return 2*outworked > len(rivals)
}

// pastReach returns what a reach used to be. Its peak may vary as much as the rival's.
func pastReach(r topology.Reach, rival topology.Reach) topology.RoundTrip {
	return topology.RoundTrip{Base: r.Usual, Peak: r.Usual + rival.Peak - rival.Base}
}

// isUnusual reports whether a reach is still slower than its past. A node that is as fast as ever cannot improve, so
// the lower threshold would keep it slow forever.
func isUnusual(r topology.Reach, rival topology.Reach) bool {
	return thresholdFor(true /* prolongs */, false /* worksHarder */).isSlower(r.RoundTrip, pastReach(r, rival))
}

// isDistance reports whether distance explains a reach: its link crosses zones, is about as fast as any between them,
// and about as fast as it used to be.
func (j speedJudge) isDistance(t threshold, own, rival topology.Reach) bool {
	fastest, crossesZones := j.betweenZones[zonesOfLink(j.state, own.Node, own.Peer)]
	return crossesZones && !t.isSlower(own.RoundTrip, fastest) && !t.isSlower(own.RoundTrip, pastReach(own, rival))
}

// SpeedWatch turns the round trips of the nodes into verdicts. Its zero value is ready. It may be lost at any time,
// which only makes its waits begin again.
type SpeedWatch struct {
	trends map[raft.NodeID]trend
}

// trend says since when a node has had another speed than the recorded one.
type trend struct {
	recorded topology.Speed
	// found is the finding in that time that is nearest to the recorded speed.
	found topology.Speed
	// since and latest are the times of the first and the last such finding.
	since, latest time.Time
}

// follow returns the trend after another finding, which must differ from the recorded speed.
func (t trend) follow(now time.Time, recorded, found topology.Speed) trend {
	switch {
	case t.recorded == recorded && min(t.found, found) > recorded:
		return trend{recorded, min(t.found, found), t.since, now}
	case t.recorded == recorded && max(t.found, found) < recorded:
		return trend{recorded, max(t.found, found), t.since, now}
	}
	return trend{recorded, found, now, now}
}

// Review returns the verdicts that are due, which the caller must commit. It notes in o which nodes seem slow.
func (w *SpeedWatch) Review(now time.Time, s *topology.State, links *Links, o *topology.Observed) (due []topology.SetSpeed) {
	judge := speedJudge{state: s, work: links.work, standings: links.standings(s), betweenZones: links.fastestBetweenZones(s)}
	trends := make(map[raft.NodeID]trend)
	var seemSlow []raft.NodeID
	for _, n := range s.Nodes {
		record, _ := topology.Find(s.Speeds, n.ID)
		found := judge.find(n.ID, record.Verdict)
		earlier := w.trends[n.ID]
		isLapse := record.Verdict.Speed == earlier.recorded && earlier.found == topology.Slow && found.Speed != topology.Slow && now.Sub(earlier.latest) <= lapseMax
		if found.Speed == topology.Slow || isLapse {
			seemSlow = append(seemSlow, n.ID)
		}
		if isLapse {
			trends[n.ID] = earlier
		}
		if isLapse || found.Speed == record.Verdict.Speed {
			continue
		}
		t, wait := earlier.follow(now, record.Verdict.Speed, found.Speed), verdictAfter
		trends[n.ID] = t
		if t.found < t.recorded {
			wait = calmTimeOf(record)
		}
		if now.Sub(t.since) >= wait {
			found.Speed = t.found
			due = append(due, found)
		}
	}
	o.Standings, o.SeemSlow = judge.standings, seemSlow
	w.trends = trends
	return due
}

// IsSuspicious reports whether a node seems slower than its recorded speed. Reports should then be frequent.
func (w *SpeedWatch) IsSuspicious() bool {
	for _, t := range w.trends {
		if t.found > t.recorded {
			return true
		}
	}
	return false
}

func calmTimeOf(r topology.SpeedRecord) time.Duration {
	return topology.CalmTimeMin << min(max(r.Count, 1)-1, topology.CalmDoublingsMax)
}
