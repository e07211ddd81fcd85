package admit

import "testing"

func TestTheBudgetFollowsTheContainerOrTheMachine(t *testing.T) {
	for _, c := range []struct {
		configured, container, machine int64
		bytes, peak                    int
	}{
		{0, 0, 64, 32, 64},
		{0, 8, 64, 8, 8},
		{0, 128, 64, 32, 64},
		{4, 8, 64, 4, 4},
		{16, 8, 64, 8, 8},
		{128, 0, 64, 64, 64},
		{16, 0, 0, 16, 16},
	} {
		if got := chooseBudget(c.configured, c.container, c.machine); got.Bytes != c.bytes || got.Peak != c.peak {
			t.Errorf("%+v: got the budget %+v", c, got)
		}
	}
}
