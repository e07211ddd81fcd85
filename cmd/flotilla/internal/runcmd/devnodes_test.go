package runcmd

import (
	"fmt"
	"strings"
	"testing"
)

func TestWhichDevACommandActsOn(t *testing.T) {
	for _, test := range []struct {
		choice  devChoice
		running []int
		want    string
	}{
		{devChoice{}, nil, "flotilla dev is not running"},
		{devChoice{}, []int{8000}, "8000 <nil>"},
		{devChoice{}, []int{6000, 7000, 8000}, "7000 <nil>"},
		{devChoice{}, []int{6000, 8000}, "use --base-port 6000 or --base-port 8000"},
		{devChoice{basePort: 8000}, []int{7000, 8000}, "8000 <nil>"},
		{devChoice{basePort: 9000}, []int{7000}, "no flotilla dev has the base port 9000: use --base-port 7000"},
		{devChoice{serverPort: 8000}, []int{7000, 8000, 9000}, "8000 <nil>"},
		{devChoice{serverPort: 8020}, []int{7000, 8000, 9000}, "8000 <nil>"},
	} {
		if got := fmt.Sprint(test.choice.among(test.running)); !strings.Contains(got, test.want) {
			t.Errorf("%+v among %v: got %q, want %q", test.choice, test.running, got, test.want)
		}
	}
}
