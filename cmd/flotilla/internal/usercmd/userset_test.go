package usercmd

import (
	"slices"
	"testing"
)

func TestRulesAreSplitAtSpaces(t *testing.T) {
	if got, want := splitRules([]string{" on\t~a\u00a0b ", ">two words", ""}), []string{"on", "~a\u00a0b", ">two words"}; !slices.Equal(got, want) {
		t.Errorf("rules %q; want %q", got, want)
	}
}
