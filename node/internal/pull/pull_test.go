package pull

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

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

// failingConn ends each call with the code that a function returns.
type failingConn struct {
	grpc.ClientConnInterface
	code func() codes.Code
}

func (c *failingConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return status.Error(c.code(), "failed")
}

func TestATimeoutReplacesAnUnusedConnectionForPages(t *testing.T) {
	conn, closed := new(failingConn), 0
	p := New(Options{
		DialPages:   func(string) (grpc.ClientConnInterface, error) { return conn, nil },
		ForgetPages: func(string) { closed++ },
	})
	call := func(code func() codes.Code) {
		conn.code = code
		_, _ = p.askForPages(t.Context(), "source", nil)
	}
	timeOut := func() codes.Code { return codes.DeadlineExceeded }
	call(func() codes.Code {
		call(timeOut)
		return codes.Unavailable
	})
	if closed != 0 {
		t.Fatal("the connection was closed during another call, or without a timeout")
	}
	if call(timeOut); closed != 1 {
		t.Error("the connection was kept after a timeout")
	}
}
