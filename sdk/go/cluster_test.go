package concur

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestSchemeInAnyCasePreventsPlaintext(t *testing.T) {
	for endpoint, allowsPlaintext := range map[string]bool{"https://a:1": false, "HTTPS://a:1": false, "HTTP://a:1": true} {
		cluster := &Cluster{config: clientv3.Config{Endpoints: []string{endpoint}}}
		if got := cluster.mayDial("http://b:1"); got != allowsPlaintext {
			t.Errorf("%s allows plaintext: %v", endpoint, got)
		}
	}
}
