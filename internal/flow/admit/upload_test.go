package admit

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// upload sends a request in steps of 1 MiB, each of which takes stepTime, and runs it. It declares the length that the
// function estimate returns. The heap has the request's bytes until it is answered.
func (n *testNode) upload(lengthMiB int, stepTime time.Duration, estimate func(receivedMiB int) int) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), 24*time.Hour)
	defer cancel()
	o := n.connect("")
	defer o.Close()
	u := o.BeginUpload()
	defer u.End()
	received := 0
	defer func() { n.live.Add(int64(-received)) }()
	for received < lengthMiB {
		if err := u.Extend(ctx, (received+1)*mib, estimate(received+1)*mib); err != nil {
			return err
		}
		time.Sleep(stepTime)
		received++
		n.live.Add(1)
		o.CountReceived(mib)
	}
	reservation, err := o.Take(ctx, lengthMiB*mib*RequestCopies-u.Finish())
	u.End()
	time.Sleep(time.Millisecond)
	reservation.End()
	return err
}

func exactly(lengthMiB int) func(int) int { return func(int) int { return lengthMiB } }

func TestSlowUploadsLetShorterRequestsPass(t *testing.T) {
	for _, crowd := range []struct{ uploads, lengthMiB int }{{1, 110}, {5, 110}, {200, 20}} {
		withNode(t, func(t *testing.T, n *testNode) {
			var running sync.WaitGroup
			defer running.Wait()
			for range crowd.uploads {
				running.Go(func() {
					if err := n.upload(crowd.lengthMiB, time.Second, exactly(crowd.lengthMiB)); err != nil {
						t.Errorf("%+v: %v", crowd, err)
					}
				})
			}
			time.Sleep(time.Second / 2)
			for range crowd.lengthMiB - 1 {
				began := time.Now()
				if err := n.upload(2, 0 /* stepTime */, exactly(2)); err != nil || time.Since(began) > time.Millisecond {
					t.Errorf("%+v: a short request has taken %v, and ended with %v", crowd, time.Since(began), err)
				}
				time.Sleep(time.Second)
			}
		})
	}
}

func TestPartialUploadsAllFinishWithinTheBudget(t *testing.T) {
	for seed := range uint64(5) {
		withNode(t, func(t *testing.T, n *testNode) {
			n.live.Store(100)
			random := rand.New(rand.NewPCG(seed, 0))
			var running atomic.Int64
			for i := range 100 {
				lengthMiB, stepTime := 1+random.IntN(1<<random.IntN(8)), time.Duration(random.IntN(50))*time.Millisecond
				lengthMiB = min(lengthMiB, 100)
				estimate := exactly(lengthMiB)
				if i%4 == 0 { // The length of a Redis command with many arguments is not known.
					estimate = func(receivedMiB int) int { return receivedMiB }
				}
				running.Add(1)
				go func() {
					defer running.Add(-1)
					if err := n.upload(lengthMiB, stepTime, estimate); err != nil {
						t.Errorf("seed %d: an upload of %d MiB: %v", seed, lengthMiB, err)
					}
				}()
			}
			peak := 0
			for ; running.Load() > 0; time.Sleep(5 * time.Millisecond) {
				s := n.Stats()
				peak = max(peak, s.Heap+s.Awaited+s.Promised)
			}
			if s := n.Stats(); peak > 950*mib || s.Awaited != 0 || n.uploads.commonBytes != 0 {
				t.Errorf("seed %d: the peak was %d MiB, and in the end the gate has %+v", seed, peak/mib, s)
			}
		})
	}
}

func TestAStepCountsBeforeItArrives(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.live.Store(560)
		first, second := n.connect("").BeginUpload(), n.connect("").BeginUpload()
		if !first.TryExtend(30*mib, 30*mib) || second.TryExtend(15*mib, 15*mib) {
			t.Error("with 40 MiB free, a step of 30 MiB must leave no room for one of 15 MiB")
		}
		first.End()
		if !second.TryExtend(15*mib, 15*mib) {
			t.Error("the end of an upload has not freed its memory")
		}
	})
}

func TestAStalledUploadIsEvictedOnlyIfOthersWaitForItsLane(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		o := n.connect("")
		stalled := o.BeginUpload()
		context.AfterFunc(o.ctx, stalled.End)
		if !stalled.TryExtend(100*mib, 100*mib) {
			t.Fatal("an idle node has no room for an upload")
		}
		n.garbage.Store(1)
		if time.Sleep(time.Hour); o.Gone() {
			t.Fatal("the connection was closed although nobody waits")
		}
		next := n.connect("").BeginUpload()
		defer next.End()
		ctx, cancel := context.WithTimeout(t.Context(), 2*StallTime)
		defer cancel()
		if err := next.Extend(ctx, 100*mib, 100*mib); err != nil || !o.Gone() {
			t.Errorf("the next upload: got %v, want it admitted in the place of the stalled one", err)
		}
		if n.garbage.Load() == 0 {
			t.Error("garbage was collected, although that cannot make room in a lane")
		}
	})
}

// TestAHugeRequestDoesNotWaitForASlowClient matters because all requests of other users may queue behind the huge one.
func TestAHugeRequestDoesNotWaitForASlowClient(t *testing.T) {
	for name, hold := range map[string]func(*Owner){
		"upload":   func(o *Owner) { o.BeginUpload().TryExtend(100*mib, 100*mib) },
		"download": func(o *Owner) { o.AddPending(100 * mib) },
	} {
		withNode(t, func(t *testing.T, n *testNode) {
			slow := n.connect("")
			hold(slow)
			n.live.Store(100)
			huge := n.startTake(n.connect(""), 700*mib)
			for range 8 {
				time.Sleep(settleTime / 4)
				slow.CountSent(mib / 8)
			}
			if !huge.granted() {
				t.Errorf("a slow %s holds up a request that fits beside it", name)
			}
		})
	}
}
