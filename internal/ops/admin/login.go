package admin

import (
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/network/reach"
)

// Login is a user with its password. The zero value means that a client does not log in.
type Login struct{ User, Password string }

// CurrentLogin returns the login with which the client calls.
func (c *Client) CurrentLogin() (Login, error) {
	if c.Login == nil || c.Rescue {
		return Login{}, nil
	}
	return c.Login()
}

// dialOptions returns the options that all connections of the client share.
func (c *Client) dialOptions() ([]grpc.DialOption, error) {
	login, err := c.CurrentLogin()
	if err != nil || login == (Login{}) {
		return c.Dial.options(), err
	}
	return append(c.Dial.options(), reach.WithLogin(login.User, login.Password)), nil
}
