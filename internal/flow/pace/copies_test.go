package pace

import (
	"math/rand/v2"
	"testing"
	"time"
)

// Clients take everything, of the node that runs the jobs or of a follower. So the budget stays at Floor.
func TestCopiesKeepTheirMinimumRate(t *testing.T) {
	const minRate, seconds = 20 << 20, 8
	costOfAByte := map[Stage]Cost{Checking: Write(1), SendingShard: Write(1), StoringShard: Write(1), SendingReplica: Stream(1)}
	for stage, cost := range costOfAByte {
		for busyNode := range 2 {
			m := &model{random: rand.New(rand.NewPCG(uint64(stage), 0)), now: time.Unix(1000, 0)}
			for node := range 2 {
				m.addMachine(map[bool]Rate{true: 1, false: ample}[node == busyNode], ample, 1)
			}
			m.nodes[busyNode].hasClients = true
			m.addJobs(4, 0, 1)
			backup, copies := m.jobs[0], m.jobs[1:]
			for _, j := range copies {
				j.stage = stage
			}
			rates := func(bytesPerSecond int64) (ofCopies, ofBackup Rate) {
				m.nodes[0].floors = copyFloors{bytesPerSecond: bytesPerSecond}
				m.run(4 * time.Second)
				for _, j := range m.jobs {
					j.done = 0
				}
				m.run(seconds * time.Second)
				for _, j := range copies {
					ofCopies += Rate(j.done / seconds)
				}
				return ofCopies, Rate(backup.done / seconds)
			}
			copiesBefore, backupBefore := rates(0)
			got, ofBackup := rates(minRate)
			if want := Rate(cost) * minRate; got < want*95/100 || got > want*105/100 {
				t.Errorf("stage %d, busy node %d: copies run at %d, want %d", stage, busyNode, got, want)
			}
			if ofBackup < backupBefore*9/10 || ofBackup > Floor*11/10 {
				t.Errorf("stage %d, busy node %d: a backup runs at %d, want %d to %d", stage, busyNode, ofBackup, backupBefore, Floor)
			}
			if got, _ := rates(64 << 10); got < copiesBefore*9/10 || got > copiesBefore*11/10 {
				t.Errorf("stage %d, busy node %d: a low minimum changes the rate from %d to %d", stage, busyNode, copiesBefore, got)
			}
		}
	}
}
