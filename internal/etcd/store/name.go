package store

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
)

// KeyPrefix is the prefix of the keys that store virtual etcds.
const KeyPrefix = keyname.EtcdPrefix

// Default is the virtual etcd that a client gets if it names none, unless its user has access to only one etcd.
const Default = "default"

// Key returns the key that stores a virtual etcd. The name is the key's hash tag, so it selects the shard.
func Key(name string) string { return KeyPrefix + name + "}" }

// NameOf is the inverse of Key.
func NameOf(key string) (name string, ok bool) {
	name, hasPrefix := strings.CutPrefix(key, KeyPrefix)
	name, hasSuffix := strings.CutSuffix(name, "}")
	return name, hasPrefix && hasSuffix && CheckName(name) == nil
}

// CheckName validates the name of a virtual etcd, which must be usable as the first label of a host name.
func CheckName(name string) error {
	isForbidden := func(c rune) bool { return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' }
	switch {
	case name == "" || len(name) > 63 || strings.ContainsFunc(name, isForbidden) || name[0] == '-' || name[len(name)-1] == '-':
		return fmt.Errorf("%.70q cannot be the name of a virtual etcd: use up to 63 small letters, digits and inner hyphens", name)
	case name == "localhost":
		return errors.New("localhost stands for the virtual etcd default: choose another name")
	}
	return nil
}

const missingPrefix = "there is no virtual etcd "

// ErrMissing says that a virtual etcd does not exist.
func ErrMissing(name string) error {
	return status.Errorf(codes.NotFound, missingPrefix+"%s: make it with flotilla etcd create %[1]s", name)
}

// ErrUnnamed is returned if a client names no virtual etcd, and Default is not created because other etcds exist.
var ErrUnnamed = status.Error(codes.NotFound, missingPrefix+Default+": begin the host name with the name of one, "+
	"or log in as a user who may use only one")

// IsMissing reports whether an error comes from ErrMissing, or is ErrUnnamed.
func IsMissing(err error) bool {
	return status.Code(err) == codes.NotFound && storedtext.IsEtcdMissing(status.Convert(err).Message())
}

const otherTypeSuffix = ", not a virtual etcd"

// IsOtherType reports whether an error says that the key of a virtual etcd has another type, such as a string.
func IsOtherType(err error) bool {
	return status.Code(err) == codes.FailedPrecondition && storedtext.IsNotAnEtcd(status.Convert(err).Message())
}
