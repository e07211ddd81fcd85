//go:build chaos

package chaos

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestDamage is like TestChaos, but flips bits on the disks before each round. A backup runs meanwhile, and a node is
// killed as soon as it has noticed its damage. After each round, the cluster must repair all damage.
func TestDamage(t *testing.T) {
	seed := chosenSeed()
	r := newRunner(t, clusterOptions{nodes: *nodes}, fmt.Sprintf("make run NAME=chaos-damage ARGS='-duration %v -nodes %d -chaos.seed %d -chaos.network %s'", *duration, *nodes, seed, *networkKind))
	d := &corruptor{runner: r, random: rand.New(rand.NewPCG(seed, 3))}
	d.writeCold()
	d.flush(r.nodesStartingWith(0))
	operator, schedule, rounds := r.startOperator(seed), newSchedule(seed, *nodes), 0
	for end := time.Now().Add(*duration); (rounds < 3 || time.Now().Before(end)) && !r.failed(); {
		rounds++
		d.runRound(rounds, schedule.next())
	}
	operator.end()
	if !r.failed() {
		d.checkCold()
		r.finish()
	}
	repairs := d.cluster.countLogged("damaged replica has been repaired", r.nodesStartingWith(0)...)
	if repairs == 0 {
		t.Error("no replica was repaired")
	}
	r.summary(t, fmt.Sprintf("damage on %d nodes, seed %d: %d rounds, %d repairs, %d snapshots",
		*nodes, seed, rounds, repairs, d.cluster.countLogged("snapshot installed", r.nodesStartingWith(0)...)))
}

// corruptor damages the disks of a cluster.
type corruptor struct {
	*runner
	random *rand.Rand
}

// Cold keys are keys that the load does not use. They are stored in runs of adjacent keys, and each fills a table
// block.
const (
	coldRuns      = 6
	coldRunLength = 20
	coldBytes     = 17 << 10
)

func coldKey(run, i int) string { return fmt.Sprintf("{cold%d}%02d", run, i) }

func (d *corruptor) writeCold() {
	for i := range coldRuns * coldRunLength {
		key := coldKey(i/coldRunLength, i%coldRunLength)
		d.must(d.put(0, key, string(bitrot.Value(key, coldBytes))))
	}
}

func (d *corruptor) checkCold() {
	get := readWithRetries(d.clients.store)
	for i := 0; i < coldRuns*coldRunLength && !d.failed(); i++ {
		key := coldKey(i/coldRunLength, i%coldRunLength)
		if value, err := get(d.t.Context(), key); value != string(bitrot.Value(key, coldBytes)) {
			d.problem("%s has a wrong value of %d bytes: %v", key, len(value), err)
		}
	}
}

// flush restarts nodes, which makes them write their recent changes to tables.
func (d *corruptor) flush(nodes []int) {
	for _, i := range nodes {
		d.withFault(fault{kind: kindNamed("terminate"), order: d.nodesStartingWith(i)}, func() {})
	}
}

// runRound runs one round. The cluster is free of damage before and after it.
func (d *corruptor) runRound(number int, plan round) {
	d.startEpoch()
	d.must(wait.Poll(wait.Deadline, d.epoch.checkProgress))
	order := d.random.Perm(len(d.cluster.Nodes))
	d.flush(order[:2])
	const damageMessage = "replica is damaged"
	victim := order[0]
	messagesBefore := d.cluster.countLogged(damageMessage, victim)
	switch number % 4 {
	case 2:
		d.flipAndModify(victim)
	case 3:
		d.flipCold()
	default:
		d.flipAnywhere(order)
	}
	backups := filepath.Join(d.t.TempDir(), "backups")
	backup, verification := d.cluster.StartCommand("backup", "create", backups), d.cluster.StartCommand("verify")
	for end := time.Now().Add(wait.Deadline); verification.IsRunning() && time.Now().Before(end); d.wait(5 * time.Millisecond) {
		if d.cluster.countLogged(damageMessage, victim) > messagesBefore {
			d.wait(time.Duration(d.random.IntN(50)) * time.Millisecond)
			d.must(d.cluster.kill([]int{victim}))
			d.cluster.start(victim)
			d.logEvent("kill-in-repair", d.names([]int{victim}), "")
			d.injected["kill-in-repair"]++
			d.waitRecovered(time.Now(), "a kill during a repair")
			break
		}
	}
	if !d.failed() {
		d.round(number, plan)
	}
	verification.Kill()
	d.checkCold()
	if !d.failed() {
		d.verify()
	}
	if d.failed() {
		d.epoch.halt()
		return
	}
	d.checkEpoch()
	if _, stderr, code := backup.Wait(wait.Deadline); code != 0 {
		d.problem("the backup has failed: %s", stderr)
		return
	}
	_, err := d.cluster.TryRun(d.t.Context(), "backup", "verify", backups)
	d.must(err)
}

// flipAndModify makes a node apply writes to keys that it cannot read. Its replicas halt, and need snapshots.
func (d *corruptor) flipAndModify(node int) {
	for _, run := range d.random.Perm(coldRuns)[:3] {
		key := coldKey(run, d.random.IntN(coldRunLength))
		d.flipKey(node, key)
		d.must(withRetries(d.t.Context(), func() error {
			_, err := d.clients.store.Append(d.t.Context(), key, nil)
			return err
		}))
	}
}

func (d *corruptor) flipKey(node int, key string) {
	for _, b := range bitrot.Find(d.t, d.cluster.Nodes[node].DataDir, bitrot.Value(key, coldBytes)) {
		d.flip(node, b, key)
	}
}

// flipCold damages all replicas of some groups, each replica in a different cold key.
func (d *corruptor) flipCold() {
	for _, run := range d.random.Perm(coldRuns)[:2] {
		for i := range d.cluster.Nodes {
			d.flipKey(i, coldKey(run, 3+3*i))
		}
	}
}

// flipAnywhere flips up to two random bits on each node. Such damage may stop a replica from applying its log, so it
// leaves one replica of each group intact.
func (d *corruptor) flipAnywhere(order []int) {
	damaged := make([][]bitrot.Groups, len(order))
	for _, i := range slices.Concat(order, order) {
		for range 8 {
			b, groups, ok := bitrot.Draw(d.t, d.random, bitrot.Files(d.cluster.Nodes[i].DataDir))
			if !ok {
				continue
			}
			tentative := slices.Clone(damaged)
			tentative[i] = append(slices.Clip(tentative[i]), groups)
			if mostDamaged(tentative) < 3 {
				damaged = tentative
				d.flip(i, b, fmt.Sprintf("groups %d to %d", groups.First, min(groups.Last, 999)))
				break
			}
		}
	}
}

// mostDamaged returns the highest number of nodes on which any one group is damaged.
func mostDamaged(byNode [][]bitrot.Groups) (nodesMax int) {
	for _, candidate := range slices.Concat(byNode...) {
		count := 0
		for _, ranges := range byNode {
			if slices.ContainsFunc(ranges, func(g bitrot.Groups) bool { return g.Contains(candidate.First) }) {
				count++
			}
		}
		nodesMax = max(nodesMax, count)
	}
	return nodesMax
}

// bitFlip is the name of the fault.
const bitFlip = "bit-flip"

func (d *corruptor) flip(node int, b bitrot.Bit, description string) {
	if err := b.Flip(); !errors.Is(err, fs.ErrNotExist) && d.must(err) {
		d.logEvent(bitFlip, d.names([]int{node}), fmt.Sprintf("%s at %d: %s", filepath.Base(b.Path), b.Offset, description))
		d.injected[bitFlip]++
	}
}
