package pace

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// modelMachine is a computer with one or more nodes.
type modelMachine struct {
	// spareCPU and spareDisk are the rates of background work that clients do not notice.
	spareCPU, spareDisk Rate
	syncTime            time.Duration
	// cores is what the nodes count on. Zero leaves them without a processor floor.
	cores float64
	// work is what has been done since the last step.
	work Cost
}

// modelNode is a node with the real budget.
type modelNode struct {
	budget
	machine    *modelMachine
	hasClients bool
	// requestCost is the cost of the requests in each second.
	requestCost time.Duration
}

// modelJob is a job that never runs out of work.
type modelJob struct {
	node      raft.NodeID
	followers []raft.NodeID
	stage     Stage
	cost      Cost
	nextAt    time.Time
	done      Cost
}

// model runs jobs on machines whose wake-ups and syncs slow down when they have more work than they can spare.
type model struct {
	random   *rand.Rand
	now      time.Time
	machines []*modelMachine
	nodes    []*modelNode
	jobs     []*modelJob
}

const (
	ample Rate = 1 << 40
	// modelTick is the shortest time that a step of a job takes.
	modelTick = time.Millisecond
)

func (m *model) addMachine(spareCPU, spareDisk Rate, nodes int) *modelMachine {
	machine := &modelMachine{spareCPU: spareCPU, spareDisk: spareDisk, syncTime: time.Duration(1+m.random.IntN(40)) * time.Millisecond}
	m.machines = append(m.machines, machine)
	for range nodes {
		n := &modelNode{budget: newBudget(), machine: machine}
		n.controller.learnSync(machine.syncTime)
		m.nodes = append(m.nodes, n)
	}
	return machine
}

func (m *model) addJobs(count int, node raft.NodeID, followers ...raft.NodeID) {
	for range count {
		m.jobs = append(m.jobs, &modelJob{node: node, followers: followers, cost: Cost(512+m.random.IntN(512)) << 10})
	}
}

// run returns the rate of the work on the first machine.
func (m *model) run(duration time.Duration) Rate {
	var total Cost
	for range duration / stepInterval {
		for range stepInterval / modelTick {
			m.now = m.now.Add(modelTick)
			m.runJobs()
		}
		total += m.machines[0].work
		m.step()
	}
	return Rate(float64(total) / duration.Seconds())
}

func (m *model) runJobs() {
	for _, j := range m.jobs {
		if m.now.Before(j.nextAt) {
			continue
		}
		j.done += j.cost
		m.nodes[j.node].machine.work += j.cost
		for _, id := range j.followers {
			m.nodes[id].machine.work += j.cost
		}
		j.nextAt = m.now.Add(m.nodes[j.node].spend(m.now, j.stage, j.cost, j.followers))
	}
}

func (m *model) step() {
	for id, n := range m.nodes {
		if n.hasClients {
			n.requestAt = m.now
		}
		n.measureRequests(m.now, n.requestCost/(time.Second/stepInterval), Machine{Cores: n.machine.cores})
		excess := func(spare Rate) float64 {
			return max(float64(n.machine.work)/stepInterval.Seconds()/float64(spare)-1, 0) * (0.5 + m.random.Float64())
		}
		n.step(m.now, sample{
			elapsed:  stepInterval,
			late:     time.Duration(min(excess(n.machine.spareCPU), 1) * float64(stepInterval)),
			syncTime: time.Duration((1 + 10*excess(n.machine.spareDisk)) * float64(n.machine.syncTime+syncSlack/4)),
		})
		for peerID, peer := range m.nodes {
			if peerID != id {
				peer.hear(m.now, raft.NodeID(id), n.signalFor(m.now, raft.NodeID(peerID)))
			}
		}
	}
	for _, machine := range m.machines {
		machine.work = 0
	}
}

func TestTheModelFindsWhatClientsCanSpare(t *testing.T) {
	// Each scenario returns the range in which the rate of the first machine must settle.
	around := func(spare Rate) (low, high Rate) { return spare * 6 / 10, spare * 13 / 10 }
	for name, scenario := range map[string]func(m *model, spare Rate, jobs int) (low, high Rate){
		"scarce processors": func(m *model, spare Rate, jobs int) (low, high Rate) {
			m.addMachine(spare, ample, 1)
			m.addJobs(jobs, 0)
			return around(spare)
		},
		"a scarce disk": func(m *model, spare Rate, jobs int) (low, high Rate) {
			m.addMachine(ample, spare, 1)
			m.addJobs(jobs, 0)
			return around(spare)
		},
		"a disk that has become slow by itself": func(m *model, spare Rate, jobs int) (low, high Rate) {
			m.addMachine(spare, ample, 1).syncTime *= 10
			m.addJobs(jobs, 0)
			return around(spare)
		},
		"nodes that share a machine": func(m *model, spare Rate, jobs int) (low, high Rate) {
			m.addMachine(spare, ample, 3)
			for id := range raft.NodeID(3) {
				m.addJobs(jobs, id)
			}
			return around(spare)
		},
		"a follower of several leaders": func(m *model, spare Rate, jobs int) (low, high Rate) {
			m.addMachine(spare, ample, 1)
			m.addMachine(ample, ample, 3)
			for id := range raft.NodeID(3) {
				m.addJobs(jobs, id+1, 0)
			}
			return around(spare)
		},
		"clients take everything": func(m *model, _ Rate, jobs int) (low, high Rate) {
			m.addMachine(1, ample, 1)
			m.addJobs(jobs, 0)
			return Floor * 95 / 100, Floor * 105 / 100
		},
		"clients take everything of a follower": func(m *model, _ Rate, jobs int) (low, high Rate) {
			m.addMachine(1, ample, 1)
			m.addMachine(ample, ample, 3)
			for id := range raft.NodeID(3) {
				m.addJobs(jobs, id+1, 0)
			}
			return Floor * 9 / 10, Floor * 12 / 10
		},
	} {
		for seed := range uint64(10) {
			m := &model{random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1000, 0)}
			spare, jobs := Rate(5+m.random.IntN(20))*Floor, 1+m.random.IntN(8)
			low, high := scenario(m, spare, jobs)
			m.nodes[0].hasClients = true
			m.run(8 * time.Second)
			for _, j := range m.jobs {
				j.done = 0
			}
			if got := m.run(8 * time.Second); got < low || got > high {
				t.Errorf("%s, seed %d: the rate is %d MiB/s, want %d to %d", name, seed, got>>20, low>>20, high>>20)
			}
			for i, j := range m.jobs {
				if j.done == 0 {
					t.Errorf("%s, seed %d: job %d starves", name, seed, i)
				}
			}
			m.nodes[0].hasClients = false
			m.run(clientsLinger + signalLife + waitMax)
			for i, j := range m.jobs {
				if j.nextAt.After(m.now) {
					t.Errorf("%s, seed %d: job %d pauses without clients", name, seed, i)
				}
			}
		}
	}
}
