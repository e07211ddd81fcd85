//go:build chaos

package chaos

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestDamage is TestChaos with bits that flip on all disks before each round. A backup is taken meanwhile, and a node
// is killed as soon as it has noticed its damage. After each round the cluster must become whole again.
func TestDamage(t *testing.T) {
	s := chosenSeed()
	r := newRunner(t, clusterOptions{nodes: *nodes}, fmt.Sprintf("make chaos-damage DURATION=%v NODES=%d SEED=%d NETWORK=%s", *duration, *nodes, s, *networkKind))
	d := &decay{runner: r, random: rand.New(rand.NewPCG(s, 3))}
	d.writeCold()
	d.flush(r.order(0))
	o, faults, rounds := r.operate(s), newSchedule(s, *nodes), 0
	for end := time.Now().Add(*duration); (rounds < 3 || time.Now().Before(end)) && !r.failed(); {
		rounds++
		d.play(rounds, faults.next())
	}
	o.end()
	if !r.failed() {
		d.checkCold()
		r.finish()
	}
	repairs := d.logged("damaged replica has been repaired", r.order(0)...)
	if repairs == 0 {
		t.Error("no replica was repaired")
	}
	r.summary(t, fmt.Sprintf("damage on %d nodes, seed %d: %d rounds, %d repairs, %d snapshots",
		*nodes, s, rounds, repairs, d.logged("snapshot installed", r.order(0)...)))
}

// decay damages the disks of a cluster.
type decay struct {
	*runner
	random *rand.Rand
}

// The load does not use the cold keys. They are stored in runs of neighbours, and each fills a block.
const (
	coldRuns      = 6
	coldRunLength = 20
	coldBytes     = 17 << 10
)

func coldKey(run, i int) string { return fmt.Sprintf("{cold%d}%02d", run, i) }

func (d *decay) writeCold() {
	for i := range coldRuns * coldRunLength {
		key := coldKey(i/coldRunLength, i%coldRunLength)
		d.must(d.put(0, key, string(bitrot.Value(key, coldBytes))))
	}
}

func (d *decay) checkCold() {
	get := readPatiently(d.clients.store)
	for i := 0; i < coldRuns*coldRunLength && !d.failed(); i++ {
		key := coldKey(i/coldRunLength, i%coldRunLength)
		if value, err := get(d.t.Context(), key); value != string(bitrot.Value(key, coldBytes)) {
			d.problem("%s has a wrong value of %d bytes: %v", key, len(value), err)
		}
	}
}

// flush restarts nodes, which makes them write their recent changes to tables.
func (d *decay) flush(nodes []int) {
	for _, i := range nodes {
		d.during(fault{kind: kindNamed("terminate"), order: d.order(i)}, func() {})
	}
}

// play runs one round, from a whole cluster to a whole cluster.
func (d *decay) play(number int, drawn round) {
	d.load()
	d.must(wait.Poll(wait.Deadline, d.epoch.enough))
	order := d.random.Perm(len(d.cluster.Nodes))
	d.flush(order[:2])
	const noticed = "replica is damaged"
	victim := order[0]
	before := d.logged(noticed, victim)
	switch number % 4 {
	case 2:
		d.flipAndModify(victim)
	case 3:
		d.flipCold()
	default:
		d.flipAnywhere(order)
	}
	backups := filepath.Join(d.t.TempDir(), "backups")
	backup, search := d.cluster.Begin("backup", "create", backups), d.cluster.Begin("verify")
	for end := time.Now().Add(wait.Deadline); search.Runs() && time.Now().Before(end); d.wait(5 * time.Millisecond) {
		if d.logged(noticed, victim) > before {
			d.wait(time.Duration(d.random.IntN(50)) * time.Millisecond)
			d.must(d.cluster.kill([]int{victim}))
			d.cluster.start(victim)
			d.note("kill-in-repair", d.names([]int{victim}), "")
			d.injured["kill-in-repair"]++
			d.recovered(time.Now(), "a kill during a repair")
			break
		}
	}
	if !d.failed() {
		d.round(number, drawn)
	}
	search.Kill()
	d.checkCold()
	if !d.failed() {
		d.verify()
	}
	if d.failed() {
		d.epoch.halt()
		return
	}
	d.judge()
	if _, stderr, code := backup.Wait(wait.Deadline); code != 0 {
		d.problem("the backup has failed: %s", stderr)
		return
	}
	_, err := d.cluster.Try(d.t.Context(), "backup", "verify", backups)
	d.must(err)
}

// flipAndModify makes a node apply writes to keys that it cannot read. Its replicas halt, and need snapshots.
func (d *decay) flipAndModify(node int) {
	for _, run := range d.random.Perm(coldRuns)[:3] {
		key := coldKey(run, d.random.IntN(coldRunLength))
		d.flipKey(node, key)
		d.must(patiently(d.t.Context(), func() error {
			_, err := d.clients.store.Append(d.t.Context(), key, nil)
			return err
		}))
	}
}

func (d *decay) flipKey(node int, key string) {
	for _, b := range bitrot.Find(d.t, d.cluster.Nodes[node].DataDir, bitrot.Value(key, coldBytes)) {
		d.flip(node, b, key)
	}
}

// flipCold damages all replicas of some groups, each in another cold key.
func (d *decay) flipCold() {
	for _, run := range d.random.Perm(coldRuns)[:2] {
		for i := range d.cluster.Nodes {
			d.flipKey(i, coldKey(run, 3+3*i))
		}
	}
}

// flipAnywhere flips up to two random bits on each node. Such damage may stop a replica from applying its log, so each
// group keeps one whole replica.
func (d *decay) flipAnywhere(order []int) {
	harmed := make([][]bitrot.Groups, len(order))
	for _, i := range slices.Concat(order, order) {
		for range 8 {
			b, groups, ok := bitrot.Draw(d.t, d.random, d.cluster.Nodes[i].DataDir)
			if !ok {
				continue
			}
			then := slices.Clone(harmed)
			then[i] = append(slices.Clip(then[i]), groups)
			if mostHarmed(then) < 3 {
				harmed = then
				d.flip(i, b, fmt.Sprintf("groups %d to %d", groups.First, min(groups.Last, 999)))
				break
			}
		}
	}
}

// mostHarmed returns the highest number of nodes on which the same group is harmed.
func mostHarmed(byNode [][]bitrot.Groups) (most int) {
	for _, candidate := range slices.Concat(byNode...) {
		count := 0
		for _, ranges := range byNode {
			if slices.ContainsFunc(ranges, func(g bitrot.Groups) bool { return g.Contains(candidate.First) }) {
				count++
			}
		}
		most = max(most, count)
	}
	return most
}

// bitFlip is the name of the fault.
const bitFlip = "bit-flip"

func (d *decay) flip(node int, b bitrot.Bit, what string) {
	if err := b.Flip(); !errors.Is(err, fs.ErrNotExist) && d.must(err) {
		d.note(bitFlip, d.names([]int{node}), fmt.Sprintf("%s at %d: %s", filepath.Base(b.Path), b.Offset, what))
		d.injured[bitFlip]++
	}
}

// logged counts how often nodes have logged a text.
func (d *decay) logged(text string, nodes ...int) (count int) {
	for _, i := range nodes {
		for _, l := range d.cluster.lives[i] {
			count += strings.Count(l.Tail(math.MaxInt), text)
		}
	}
	return count
}
