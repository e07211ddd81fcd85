// Package etcd holds the code that runs other projects' tests against the etcd port. It is a separate module, so that
// Flotilla does not depend on Kubernetes or on etcd's server. Its go.mod pins the versions of those tests, and none of
// their code is in this repository.
//
//	testserver  gives each of Kubernetes' storage tests a virtual etcd (a separate etcd key space in a cluster)
//	robustness  runs etcd's traffic, and etcd's validators on its history
//	goclient    keeps many leases, resumes many watchers, and writes while nodes stop
//
// The tests in tests/process/etcdjudges*_test.go build these packages, start clusters
// and cause the faults. They also run Patroni and Vault, and compare responses
// with those of etcd's server. To run all of them:
//
//	make run NAME=etcd-judges
//
// The files have the build tag "judges", so that "make run NAME=modules" does not compile their 750 dependencies a
// second time, with optimisation.
package etcd
