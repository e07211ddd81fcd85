//go:build chaos

package chaos

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

// firstZones has the zones of the nodes with which an unattended run begins.
var firstZones = []string{"a", "b", "c", "a", "b", "c", "a"}

// script says what happens in an unattended run, and when. All times count from the end of the set-up.
type script struct {
	duration time.Duration
	// verifyEvery and replaceAfter are the cluster's settings.
	verifyEvery, replaceAfter time.Duration
	// faultsEnd is two periods of verification before the end of the run.
	faultsEnd time.Duration
	// zones has the zone of each node. The nodes after the first seven replace lost ones.
	zones []string
	// incidents is sorted by time. Incidents do not overlap, because a group survives the failure of only one zone.
	incidents []incident
	// flips is sorted by time. Bits flip during all kinds of incidents.
	flips []diskFlips
}

// incidentKind is the name of a fault in an unattended run.
type incidentKind string

const (
	nodeFlaps   incidentKind = "node-flaps"
	diskStalls  incidentKind = "disk-stalls"
	nodeSlow    incidentKind = "node-slow"
	machineLost incidentKind = "machine-lost"
	zoneAway    incidentKind = "zone-away"
	crowdsCome  incidentKind = "crowds"
)

// incident is one fault in a script.
type incident struct {
	kind       incidentKind
	at, length time.Duration
	// rest is the time after the incident in which no other one begins.
	rest time.Duration
	// nodes lists the affected nodes. For crowds, it has the node to which they connect.
	nodes []int
	// spare is the node that replaces a lost machine.
	spare int
	// port is the port to which crowds come.
	port port
}

// diskFlips says when some bits flip on the disk of a node.
type diskFlips struct {
	at   time.Duration
	node int
	// bulkOnly restricts the flips to values of the bulk data that no client writes. Only such flips can hit all
	// replicas of a group at once.
	bulkOnly bool
}

const (
	// leadIn is the time before the first incident.
	leadIn = 20 * time.Second
	// flapEvery is how often a flapping node is killed.
	flapEvery = 20 * time.Second
	// flipStagger is the time between the flips on two disks.
	flipStagger = 2 * time.Second
	// waveLengthMax is how long the flips on all disks may take on a busy machine.
	waveLengthMax = 30 * time.Second
	// durationForAll is the shortest run that has every kind of incident.
	durationForAll = 13 * time.Minute
)

// newScript returns the script of a run. It depends on nothing but its arguments.
func newScript(seed uint64, duration time.Duration) *script {
	s := &script{
		duration:     duration,
		verifyEvery:  min(max(duration/15, time.Minute), 10*time.Minute).Truncate(time.Minute),
		replaceAfter: min(max(duration/20, time.Minute), 5*time.Minute).Truncate(time.Minute),
		zones:        slices.Clone(firstZones),
	}
	s.faultsEnd = duration - 2*s.verifyEvery
	random := rand.New(rand.NewPCG(seed, 4))
	s.planIncidents(random)
	s.chooseNodes(random)
	s.planFlips(random)
	return s
}

// cycle returns incidents of every kind. In every second cycle, a zone stays away until its nodes count as dead.
func (s *script) cycle(number int) []incident {
	loss := incident{kind: machineLost, length: s.replaceAfter, rest: 55 * time.Second}
	zone := incident{kind: zoneAway, length: 40 * time.Second, rest: 30 * time.Second}
	if number%2 == 1 {
		zone.length, zone.rest = s.replaceAfter+30*time.Second, time.Minute
	}
	incidents := []incident{
		loss, loss, zone,
		{kind: nodeFlaps, length: s.replaceAfter + flapEvery, rest: 20 * time.Second},
		{kind: diskStalls, length: 25 * time.Second, rest: 15 * time.Second},
		{kind: nodeSlow, length: 45 * time.Second, rest: 15 * time.Second},
	}
	for _, p := range ports {
		incidents = append(incidents, incident{kind: crowdsCome, length: 30 * time.Second, rest: 10 * time.Second, port: p})
	}
	return incidents
}

// planIncidents adds shuffled cycles of incidents for as long as they fit, and spreads the remaining time evenly.
func (s *script) planIncidents(random *rand.Rand) {
	remaining := s.faultsEnd - leadIn
	for number, full := 0, false; !full; number++ {
		cycle := s.cycle(number)
		random.Shuffle(len(cycle), func(i, j int) { cycle[i], cycle[j] = cycle[j], cycle[i] })
		for _, in := range cycle {
			if full = full || in.length+in.rest > remaining; !full {
				s.incidents = append(s.incidents, in)
				remaining -= in.length + in.rest
			}
		}
	}
	at := leadIn
	for i, in := range s.incidents {
		s.incidents[i].at = at
		at += in.length + in.rest + (remaining / time.Duration(len(s.incidents))).Truncate(time.Second)
	}
}

// chooseNodes chooses the nodes of each incident, and adds a spare for each lost machine.
func (s *script) chooseNodes(random *rand.Rand) {
	for i := range s.incidents {
		in := &s.incidents[i]
		present := s.nodesAt(in.at)
		victim := present[random.IntN(len(present))]
		in.nodes = []int{victim}
		switch in.kind {
		case zoneAway:
			in.nodes = slices.DeleteFunc(present, func(node int) bool { return s.zones[node] != s.zones[victim] })
		case machineLost:
			in.spare = len(s.zones)
			s.zones = append(s.zones, s.zones[victim])
		}
	}
}

// planFlips plans waves that each flip bits on all disks. The first wave begins with the run, and the last ends with the
// faults. The cluster has at least two periods of verification to find the damage of each.
func (s *script) planFlips(random *rand.Rand) {
	lastWave := s.faultsEnd - waveLengthMax
	gaps := max(1, lastWave/(2*s.verifyEvery))
	for wave := time.Duration(0); wave <= gaps && lastWave > 0; wave++ {
		at := (lastWave * wave / gaps).Truncate(time.Second)
		for _, position := range random.Perm(len(firstZones)) {
			if present := s.nodesAt(at); position < len(present) {
				s.flips = append(s.flips, diskFlips{at: at, node: present[position], bulkOnly: wave%3 == 0})
			}
			at += flipStagger
		}
	}
}

// nodesAt lists the nodes that have been started by a given time, and are not lost yet.
func (s *script) nodesAt(at time.Duration) (present []int) {
	for i := range firstZones {
		present = append(present, i)
	}
	for _, in := range s.incidents {
		if in.kind == machineLost && in.nodes != nil && in.at <= at {
			present = allExcept(present, in.nodes[0])
			if in.at+provisionTime <= at {
				present = append(present, in.spare)
			}
		}
	}
	return present
}

// isLostBy reports whether a node is lost at or before a given time.
func (s *script) isLostBy(node int, at time.Duration) bool {
	return slices.ContainsFunc(s.incidents, func(in incident) bool { return in.kind == machineLost && in.nodes[0] == node && in.at <= at })
}

// TestScriptDependsOnTheSeed checks that a seed always gives the same script, and that different seeds do not.
func TestScriptDependsOnTheSeed(t *testing.T) {
	if a, b := newScript(1, durationForAll), newScript(1, durationForAll); !reflect.DeepEqual(a, b) {
		t.Errorf("seed 1 gives\n%+v\nand\n%+v", a, b)
	}
	if reflect.DeepEqual(newScript(1, durationForAll), newScript(2, durationForAll)) {
		t.Error("seeds 1 and 2 give the same script")
	}
}

// TestScriptsAreCompleteAndFair checks that scripts have every kind of fault, and ask nothing impossible of a cluster.
func TestScriptsAreCompleteAndFair(t *testing.T) {
	for _, duration := range []time.Duration{durationForAll, 20 * time.Minute, 45 * time.Minute, 8 * time.Hour} {
		for seed := range uint64(20) {
			s := newScript(seed, duration)
			for _, flaw := range slices.Concat(s.incidentFlaws(), s.flipFlaws()) {
				t.Errorf("seed %d, %v: %s", seed, duration, flaw)
			}
		}
	}
}

func (s *script) incidentFlaws() (flaws []string) {
	counts, free := make(map[string]int), time.Duration(0)
	for _, in := range s.incidents {
		counts[string(in.kind)+string(in.port)]++
		present := s.nodesAt(in.at - 1)
		if in.at < free {
			flaws = append(flaws, "incidents overlap")
		}
		if len(present) != len(firstZones) {
			flaws = append(flaws, "an incident begins while a machine is missing")
		}
		if slices.ContainsFunc(in.nodes, func(i int) bool { return !slices.Contains(present, i) || s.zones[i] != s.zones[in.nodes[0]] }) {
			flaws = append(flaws, "an incident affects a missing node, or several zones")
		}
		free = in.at + in.length + in.rest
	}
	if len(counts) != 5+len(ports) || counts[string(machineLost)] < 2 {
		flaws = append(flaws, "some kind of incident is missing")
	}
	if free > s.duration-2*s.verifyEvery {
		flaws = append(flaws, "the incidents end too late")
	}
	return flaws
}

func (s *script) flipFlaws() (flaws []string) {
	for i := range firstZones {
		if !slices.ContainsFunc(s.flips, func(f diskFlips) bool { return f.node == i }) {
			flaws = append(flaws, "a disk is spared")
		}
	}
	for _, f := range s.flips {
		if f.at > s.duration-2*s.verifyEvery || !slices.Contains(s.nodesAt(f.at), f.node) {
			flaws = append(flaws, "bits flip too late, or on a missing node")
		}
	}
	return flaws
}
