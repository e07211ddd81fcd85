package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/reach"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// passwordBytesMax keeps the metadata of a call within what gRPC accepts.
const passwordBytesMax = 4 << 10

// errNoLogins is why a client with a login takes no map of an older cluster. A node of release 0.3.0 would ignore the
// login, and give the client the rights of another user.
var errNoLogins = errors.New("a user and password need a finished upgrade to release 0.4.0: " +
	"run flotilla upgrade finish")

func (o *Options) logsIn() bool { return o.User != "" || o.Password != "" }

// addLogin replaces the Dialer by one that sends the user and the password with each call.
func (o *Options) addLogin() error {
	dialer, is := o.Dialer.(*GRPCDialer)
	switch {
	case !is || o.Maps != nil:
		return errors.New("client: Options.User and Password need a GRPCDialer, and no Maps")
	case len(o.User) > limits.UserNameBytesMax || len(o.Password) > passwordBytesMax:
		return fmt.Errorf("client: Options.User may have %d bytes, and Password %d",
			limits.UserNameBytesMax, passwordBytesMax)
	}
	with, each := *dialer, login{cmp.Or(o.User, "default"), o.Password}
	with.Options = append(slices.Clip(with.Options), grpc.WithPerRPCCredentials(each))
	o.Dialer = &with
	return nil
}

// login implements credentials.PerRPCCredentials.
type login struct{ user, password string }

func (l login) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	if reach.IsProbe(ctx) { // The name stays, because a node accounts a connection to the user of its first call.
		l.password = ""
	}
	return map[string]string{wire.LoginUser: l.user, wire.LoginPassword: l.password}, nil
}

// RequireTransportSecurity allows plain text, as the Redis port of such a cluster does.
func (login) RequireTransportSecurity() bool { return false }
