package clients

import (
	"net/http"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// The metrics that etcd's alerts and dashboard (contrib/mixin) use, and whether each must be non-zero on a healthy server.
var serverMetrics = map[string]bool{
	"etcd_server_has_leader":                        true,
	"etcd_server_leader_changes_seen_total":         true,
	"etcd_server_proposals_failed_total":            false,
	"etcd_server_quota_backend_bytes":               true,
	"etcd_mvcc_db_total_size_in_bytes":              true,
	"etcd_mvcc_db_total_size_in_use_in_bytes":       true,
	"etcd_disk_wal_fsync_duration_seconds":          true,
	"etcd_disk_backend_commit_duration_seconds":     true,
	"etcd_network_client_grpc_received_bytes_total": true,
	"etcd_network_client_grpc_sent_bytes_total":     true,
	"grpc_server_started_total":                     true,
	"grpc_server_handled_total":                     true,
	"process_resident_memory_bytes":                 true,
}

// The additional metrics of a cluster with several members.
var peerMetrics = map[string]bool{
	"etcd_network_peer_sent_bytes_total":        true,
	"etcd_network_peer_received_bytes_total":    true,
	"etcd_network_peer_sent_failures_total":     false,
	"etcd_network_peer_round_trip_time_seconds": true,
}

func scrape(t *testing.T) map[string]*dto.MetricFamily {
	t.Helper()
	response, err := http.Get("http://" + addresses()[0] + "/metrics")
	must(t, err)
	defer response.Body.Close()
	if kind := response.Header.Get("Content-Type"); !strings.HasPrefix(kind, "text/plain; version=0.0.4") {
		t.Fatalf("unexpected content type %s", kind)
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	page, err := parser.TextToMetricFamilies(response.Body)
	must(t, err)
	return page
}

func total(family *dto.MetricFamily) (sum float64) {
	for _, metric := range family.GetMetric() {
		sum += metric.GetCounter().GetValue() + metric.GetGauge().GetValue() + metric.GetUntyped().GetValue() + float64(metric.GetHistogram().GetSampleCount())
	}
	return sum
}

func TestMetricsOfAlertsAndDashboards(t *testing.T) {
	c, ctx, prefix := open(t)
	members, err := c.MemberList(ctx)
	must(t, err)
	wanted := map[string]bool{}
	for name, nonZero := range serverMetrics {
		wanted[name] = nonZero
	}
	if len(members.Members) > 1 {
		for name, nonZero := range peerMetrics {
			wanted[name] = nonZero
		}
	}
	for deadline := time.Now().Add(time.Minute); ; {
		_, err := c.Put(ctx, prefix, "v")
		must(t, err)
		page, missing := scrape(t), []string{}
		for name, nonZero := range wanted {
			if family := page[name]; family == nil || family.GetType() == dto.MetricType_UNTYPED || nonZero && total(family) == 0 {
				missing = append(missing, name)
			}
		}
		if len(missing) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("metrics are missing or zero: %v", missing)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
