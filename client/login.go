package client

import (
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/network/reach"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// passwordBytesMax keeps the metadata of a call within what gRPC accepts.
const passwordBytesMax = 4 << 10

func (o *Options) hasLogin() bool { return o.User != "" || o.Password != "" }

// addLogin replaces the Dialer by one that sends the user and the password with each call.
func (o *Options) addLogin() error {
	dialer, ok := o.Dialer.(*GRPCDialer)
	switch {
	case !ok || o.Maps != nil:
		return errors.New("client: Options.User and Password need a GRPCDialer, and no Maps")
	case len(o.User) > limits.UserNameBytesMax || len(o.Password) > passwordBytesMax:
		return fmt.Errorf("client: Options.User may have %d bytes, and Password %d",
			limits.UserNameBytesMax, passwordBytesMax)
	}
	withLogin := *dialer
	withLogin.Options = append(slices.Clip(withLogin.Options), reach.WithLogin(o.User, o.Password))
	o.Dialer = &withLogin
	return nil
}
