package shardmap

// Access has the users of a cluster. Only nodes get it with the map, so for clients it is empty.
type Access struct {
	Revision uint64 // of the map with the last change; 0: there was none
	Enforced bool   // a certificate must be that of a node or a user
	Users    []User // that operators have created or changed
}

// User is a user as it is stored.
type User struct {
	Name     string
	Rules    string // one on each line
	Revision uint64 // of the map with its last change
}
