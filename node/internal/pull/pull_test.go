package pull

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestAHandOffDoesNotShareTheConnectionOfPages(t *testing.T) {
	for q, want := range map[*flotillav1.PullRequest]bool{
		{Want: flotillav1.PullRequest_WANT_SCAN}:                    true,
		{Want: flotillav1.PullRequest_WANT_TOUCHED, CreditBytes: 1}: true,
		{Want: flotillav1.PullRequest_WANT_TOUCHED}:                 false,
		{Want: flotillav1.PullRequest_WANT_HAND_OFF}:                false,
		{Want: flotillav1.PullRequest_WANT_BALLOT}:                  false,
		{Want: flotillav1.PullRequest_WANT_ECHO}:                    false,
	} {
		if got := mayFillLink(q); got != want {
			t.Errorf("%v takes the connection of pages: %t, want %t", q, got, want)
		}
	}
}
