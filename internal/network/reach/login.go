package reach

import (
	"cmp"
	"context"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// WithLogin sends a user and its password with each call. The empty user stands for "default".
func WithLogin(user, password string) grpc.DialOption {
	return grpc.WithPerRPCCredentials(login{cmp.Or(user, "default"), password})
}

// login implements credentials.PerRPCCredentials.
type login struct{ user, password string }

func (l login) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	if IsProbe(ctx) {
		// A probe checks which node listens at an address. The server there may not belong to the cluster, so the probe
		// omits the password. It keeps the user name, because a node charges a connection to the user of its first call.
		l.password = ""
	}
	return map[string]string{wire.LoginUser: l.user, wire.LoginPassword: l.password}, nil
}

// RequireTransportSecurity allows logins without TLS, as the Redis port does.
func (login) RequireTransportSecurity() bool { return false }
