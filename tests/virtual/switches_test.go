package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestRandomSwitches runs the commands of docs/standby.md in random order, with crashes, cuts and interruptions. The
// operator also follows the advice that the commands print. After each step:
//
//   - a replaced primary is frozen in time, if its archive reaches the cluster and the location;
//   - unless the operator has accepted a loss, only one cluster takes writes, and it has all acknowledged writes.
//
// In the end, a standby that has the last copy must open with its keys.
func TestRandomSwitches(t *testing.T) { randomSwitches(t, 0 /* first */, 3 /* seeds */) }

func randomSwitches(t *testing.T, first, seeds uint64) {
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inRegions(t, 1 /* nodes */, func(r *regions) {
				d := &switchRun{regions: r, random: rand.New(rand.NewPCG(seed, 0)), lastWrite: "first"}
				d.run()
			})
		})
	}
}

// switchRun is one random sequence of TestRandomSwitches.
type switchRun struct {
	*regions
	random *rand.Rand

	// oldArchive archives the primary, and newArchive the standby. Each job is nil unless it has been started. A
	// started job may have exited by itself.
	oldArchive, newArchive, followProcess *job
	// archiveCut is true while the primary's archive cannot reach the primary.
	archiveCut atomic.Bool

	// lastWrite is the last key that the primary has acknowledged.
	lastWrite string
	// acceptedLoss is true once a take-over has run with --accept-loss.
	acceptedLoss bool
	// abandoned is true if the standby was abandoned while another copy existed.
	abandoned bool
	// linesRead counts the lines of the follow processes' output that have been searched for advice.
	linesRead int
}

func (d *switchRun) run() {
	if d.random.IntN(2) == 0 {
		d.key = locationKey
	}
	d.oldArchive, d.followProcess = d.startFollowing()
	d.toggleArchive()
	d.toggleArchive() // restart the archive behind a link that can be cut
	steps := []struct {
		name string
		do   func()
	}{
		{"freeze", d.tryFreeze},
		{"undo", d.tryUndo},
		{"take over", func() { d.tryTakeOver(d.takeOverOptions(false /* acceptLoss */)) }},
		{"take over with a loss", func() { d.tryTakeOver(d.takeOverOptions(true /* acceptLoss */)) }},
		{"take over during an undo", d.raceTakeOverWithUndo},
		{"abandon", func() { d.tryAbandon(false /* acceptLoss */) }},
		{"take the location back", d.tryTakeBack},
		{"stop or start the archive", d.toggleArchive},
		{"stop or start the follower", d.toggleFollower},
		{"archive the standby", d.archiveStandby},
		{"cut or heal the archive", func() { d.archiveCut.Store(!d.archiveCut.Load()) }},
		{"kill or start the primary", d.togglePrimary},
		{"restart the standby", d.restartStandby},
		{"lose or regain the region", d.toggleRegion},
	}
	for n := 0; n < 14 && !d.abandoned; n++ {
		step := steps[d.random.IntN(len(steps))]
		d.t.Logf("%s step %d: %s", time.Now().Format(time.TimeOnly), n, step.name)
		step.do()
		time.Sleep(d.upTo(2 * time.Second))
		d.followPrintedAdvice()
		d.tryWrite(fmt.Sprint("step", n))
		d.check()
	}
	if !d.abandoned {
		d.loseAllButTheStandby()
	}
}

func (d *switchRun) upTo(limit time.Duration) time.Duration {
	return time.Duration(d.random.Int64N(int64(limit)))
}

// runCommand runs a command with a timeout, which is sometimes short enough to interrupt it. It returns the text of the
// error.
func (d *switchRun) runCommand(run func(context.Context) error) string {
	timeout := 10 * time.Second
	if d.random.IntN(4) == 0 {
		timeout = d.upTo(3 * time.Second)
	}
	ctx, cancel := context.WithTimeout(d.t.Context(), timeout)
	defer cancel()
	output := fmt.Sprint(run(ctx))
	d.t.Log(output)
	return output
}

func (d *switchRun) tryFreeze() {
	d.runCommand(func(ctx context.Context) error { return standby.Freeze(ctx, backupNodes{d.primary}) })
}

func (d *switchRun) tryUndo() {
	d.followAdvice(d.runCommand(func(ctx context.Context) error {
		return standby.Thaw(ctx, backupNodes{d.primary}, standby.ThawOptions{})
	}))
}

func (d *switchRun) tryTakeOver(o standby.TakeOverOptions) {
	d.acceptedLoss = d.acceptedLoss || o.AcceptLoss
	d.followAdvice(d.runCommand(func(ctx context.Context) error {
		_, err := d.newFollower().TakeOver(ctx, o)
		return err
	}))
}

func (d *switchRun) raceTakeOverWithUndo() {
	d.tryFreeze()
	takeOver := d.takeOver(false /* acceptLoss */)
	time.Sleep(d.upTo(2500 * time.Millisecond))
	d.tryUndo()
	d.tryWrite(fmt.Sprint("race", d.random.Int()))
	time.Sleep(4 * time.Second)
	takeOver.stop()
}

func (d *switchRun) tryAbandon(acceptLoss bool) {
	if d.standbyIsOpen() {
		return
	}
	err := d.abandon(backup.Location{}, acceptLoss)
	d.t.Log(err)
	switch {
	case err == nil && d.hiddenDir != "":
		d.t.Fatal("the last copy was deleted")
	case err == nil:
		d.abandoned = true
	case strings.Contains(err.Error(), "add --accept-loss"):
		d.tryAbandon(true /* acceptLoss */)
	default:
		d.followAdvice(err.Error())
	}
}

func (d *switchRun) tryTakeBack() {
	if d.hiddenDir == "" {
		d.followAdvice(d.runCommand(func(ctx context.Context) error {
			_, err := backup.Create(ctx, backupNodes{d.primary}, d.repo(), backup.Options{TakeOver: true})
			return err
		}))
	}
}

var advisedCommand = regexp.MustCompile(`flotilla (backup abandon|take-over|freeze --undo)[^.]*`)

// followAdvice runs a command that a message recommends. It always follows advice to abandon the standby, with
// --accept-loss. It follows other advice half of the time, so that chains of advice end.
func (d *switchRun) followAdvice(message string) {
	for _, advice := range advisedCommand.FindAllStringSubmatch(message, -1) {
		switch {
		case advice[1] == "backup abandon":
			d.tryAbandon(true /* acceptLoss */)
		case d.random.IntN(2) == 0:
		case advice[1] == "take-over":
			o := d.takeOverOptions(strings.Contains(advice[0], "--accept-loss"))
			o.IgnoreArchive = strings.Contains(message, "--ignore-archive")
			d.tryTakeOver(o)
			return
		default:
			d.tryUndo()
			return
		}
	}
}

func (d *switchRun) followPrintedAdvice() {
	d.mu.Lock()
	lines := strings.Join(d.output[d.linesRead:], ". ")
	d.linesRead = len(d.output)
	d.mu.Unlock()
	d.followAdvice(lines)
}

// stopJob stops a job, and reports whether it had been started.
func stopJob(j **job) bool {
	if *j == nil {
		return false
	}
	(*j).stop()
	*j = nil
	return true
}

// cuttableNodes is a cluster behind a link that may be cut.
type cuttableNodes struct {
	backupNodes
	cut *atomic.Bool
}

var errLinkCut = errors.New("the link is cut")

func (n cuttableNodes) Map(ctx context.Context) (*shardmap.Map, error) {
	if n.cut.Load() {
		return nil, errLinkCut
	}
	return n.backupNodes.Map(ctx)
}

func (n cuttableNodes) Conn(addr string) (grpc.ClientConnInterface, error) {
	if n.cut.Load() {
		return nil, errLinkCut
	}
	return n.backupNodes.Conn(addr)
}

func (d *switchRun) toggleArchive() {
	if !stopJob(&d.oldArchive) && d.hiddenDir == "" {
		d.oldArchive = d.startArchiveOf(cuttableNodes{backupNodes{d.primary}, &d.archiveCut}, d.saver())
	}
}

func (d *switchRun) archiveStandby() {
	stopJob(&d.newArchive)
	if d.hiddenDir == "" {
		d.newArchive = d.startArchive(d.standby)
	}
}

func (d *switchRun) toggleFollower() {
	if stopJob(&d.followProcess) || d.hiddenDir != "" {
		return
	}
	f := d.newFollower()
	f.Repository = d.repo()
	d.followProcess = startJob(d.t, func(ctx context.Context) error {
		f.Logf("The follower has ended: %v", f.Run(ctx))
		return nil
	})
}

func (d *switchRun) togglePrimary() {
	if d.primary.IsRunning(0) {
		d.primary.Kill(0)
	} else if d.hiddenDir == "" {
		d.primary.Start(0)
		d.primary.WaitReady(0)
	}
}

func (d *switchRun) restartStandby() {
	d.standby.Kill(0)
	d.standby.Start(0)
	d.standby.WaitReady(0)
}

// toggleRegion takes the primary, its archive and the location away, or brings them all back.
func (d *switchRun) toggleRegion() {
	if d.hiddenDir != "" {
		d.regainLocation()
		d.toggleArchive()
	} else {
		stopJob(&d.oldArchive)
		stopJob(&d.newArchive)
		d.loseLocation()
	}
	d.togglePrimary()
}

func (d *switchRun) tryWrite(key string) {
	if !d.primary.IsRunning(0) {
		return
	}
	ctx, cancel := context.WithTimeout(d.t.Context(), 100*time.Millisecond)
	defer cancel()
	kv := d.primary.Client()
	defer kv.Close()
	if _, err := kv.Put(ctx, key, nil); err == nil {
		d.lastWrite = key
	}
}

func (d *switchRun) standbyIsOpen() bool {
	closure, err := backup.FirstClosedState(d.t.Context(), backupNodes{d.standby})
	mustSucceed(d.t, err)
	return closure == nil
}

func (d *switchRun) check() {
	if d.abandoned || !d.standbyIsOpen() {
		return
	}
	d.wantKeyAtStandby("first")
	if !d.acceptedLoss {
		d.wantKeyAtStandby(d.lastWrite)
		if d.primary.IsRunning(0) && acceptsWrites(d.t, d.primary) {
			d.t.Fatal("both clusters take writes")
		}
	}
	if d.oldArchive == nil || d.archiveCut.Load() || !d.primary.IsRunning(0) {
		return
	}
	owner, err := d.repo().Ownership(d.t.Context())
	mustSucceed(d.t, err)
	// If the location has no new owner, the take-over could not reach it, and told the operator to run it again.
	if owner.Replaces == "" {
		mustSucceed(d.t, d.takeOver(true /* acceptLoss */).wait())
	}
	d.t.Log("checking that the old primary freezes")
	d.waitPrimaryRetired()
}

func (d *switchRun) loseAllButTheStandby() {
	if d.hiddenDir == "" {
		d.toggleRegion()
	}
	time.Sleep(2 * time.Second)
	d.tryAbandon(false /* acceptLoss */)
	d.followPrintedAdvice()
	if !d.standbyIsOpen() {
		o := d.takeOverOptions(true /* acceptLoss */)
		_, err := d.newFollower().TakeOver(d.t.Context(), o)
		if strings.Contains(fmt.Sprint(err), "add --no-users") {
			// No follower runs that knows that the primary had no users.
			o.Users = repository.SkipUsers
			_, err = d.newFollower().TakeOver(d.t.Context(), o)
		}
		mustSucceed(d.t, err)
	}
	d.wantKeyAtStandby("first")
}
