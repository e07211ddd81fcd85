//go:build judges

package testserver

// This import keeps the dependencies of the storage tests in go.mod and go.sum.
import _ "k8s.io/apiserver/pkg/storage/etcd3"
