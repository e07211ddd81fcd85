package admit

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func isGranted(c *Claim, need int) bool { return c.Grant(need) >= need }

func TestClaimsDoNotWaitForReservations(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.startTake(n.connect(""), 600*mib)
		n.startTake(n.connect(""), 100*mib)
		a, b := &Claim{Gate: n.Gate}, &Claim{Gate: n.Gate}
		if !isGranted(a, 40*mib) || !isGranted(b, 40*mib) || isGranted(b, 70*mib) {
			t.Fatal("claims must share a tenth of the memory")
		}
		waitResult := make(chan error, 1)
		go func() { waitResult <- b.Wait(t.Context(), 0 /* tag */, b.RefusedBytes()) }()
		time.Sleep(time.Minute)
		if len(waitResult) > 0 || !isGranted(a, 120*mib) {
			t.Fatal("exactly one claim may have more than a tenth of the memory")
		}
		a.Release()
		if err := <-waitResult; err != nil || isGranted(a, 2*mib) || !isGranted(a, claimFreeBytes) {
			t.Errorf("after a's release, b must get the memory and a only claimFreeBytes: got error %v and %+v", err, n.Stats())
		}
		b.Release()
		if synctest.Wait(); n.Stats().Promised != 600*mib {
			t.Errorf("after all claims were released: got %+v, want 600 MiB reserved", n.Stats())
		}
	})
}

func TestAHugeClaimRunsAloneOrIsRefused(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.live.Store(300)
		for need, want := range map[int]error{500: nil, 600: ErrBusy, 800: ErrTooLarge} {
			c := &Claim{Gate: n.Gate}
			if err := c.Wait(t.Context(), 0 /* tag */, need*mib); !errors.Is(err, want) || isGranted(c, need*mib) != (want == nil) {
				t.Errorf("%d MiB: got %v, want %v", need, err, want)
			}
			c.Release()
		}
	})
}
