package admit

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func gets(c *Claim, need int) bool { return c.Grant(need) >= need }

func TestClaimsDoNotWaitForPromises(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.ask(n.connect(""), 600*mib)
		n.ask(n.connect(""), 100*mib)
		a, b := &Claim{Gate: n.Gate}, &Claim{Gate: n.Gate}
		if !gets(a, 40*mib) || !gets(b, 40*mib) || gets(b, 70*mib) {
			t.Fatal("claims must share a tenth of the memory")
		}
		waited := make(chan error, 1)
		go func() { waited <- b.Wait(t.Context(), 0, b.Lacks()) }()
		time.Sleep(time.Minute)
		if len(waited) > 0 || !gets(a, 120*mib) {
			t.Fatal("exactly one claim may have more than that")
		}
		a.Release()
		if err := <-waited; err != nil || gets(a, 2*mib) || !gets(a, claimFreeBytes) {
			t.Errorf("after the wait: %v, %+v", err, n.Stats())
		}
		b.Release()
		if synctest.Wait(); n.Stats().Promised != 600*mib {
			t.Errorf("in the end: %+v", n.Stats())
		}
	})
}

func TestAHugeClaimRunsAloneOrIsRefused(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.live.Store(300)
		for need, want := range map[int]error{500: nil, 600: ErrBusy, 800: ErrTooLarge} {
			c := &Claim{Gate: n.Gate}
			if err := c.Wait(t.Context(), 0, need*mib); !errors.Is(err, want) || gets(c, need*mib) != (want == nil) {
				t.Errorf("%d MiB: got %v, want %v", need, err, want)
			}
			c.Release()
		}
	})
}
