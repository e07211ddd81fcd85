// Package reads has models of the three protocols that read many keys at one moment: views, checked positions, and ranges
// in transactions. Its tests go through every order of events. They check that the guarantees hold, and that they fail
// without any one rule. The models share no code with the product.
//
// They have no Raft, crashes, expiry, pages or limits, and do not show progress under load.
package reads
