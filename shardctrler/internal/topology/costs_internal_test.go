package topology

import "testing"

func TestANodesOwnLimitCapsItsShareOfAHost(t *testing.T) {
	for millicores, want := range map[uint64]int64{0: 1_500_000, 500: 500_000, 4000: 1_500_000} {
		if got := (ObservedNode{Cores: 1, Millicores: millicores, HostShareMillicores: 1500}).Processors().Limit; got != want {
			t.Errorf("with %d millicores the limit is %d, want %d", millicores, got, want)
		}
	}
}
