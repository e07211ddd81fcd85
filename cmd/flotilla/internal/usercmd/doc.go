// Package usercmd has the commands for users, their rights and virtual etcds: user, access, explain access and etcd.
package usercmd
