package etcdport

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// alternatives says for some services what to do instead of the calls that the port does not implement.
var alternatives = map[string]string{
	"etcdserverpb.Auth":    "a virtual etcd has the users of its cluster, so use flotilla user",
	"etcdserverpb.Cluster": "a virtual etcd always has one member, and flotilla node manages the nodes",
}

// withAlternative adds advice to the error of a call that is not implemented. It returns other errors unchanged.
func withAlternative(fullMethod string, err error) error {
	if status.Code(err) != codes.Unimplemented {
		return err
	}
	service, _, _ := strings.Cut(strings.TrimPrefix(fullMethod, "/"), "/")
	if alternative, ok := alternatives[service]; ok {
		return status.Errorf(codes.Unimplemented, "%s: %s", status.Convert(err).Message(), alternative)
	}
	return err
}
