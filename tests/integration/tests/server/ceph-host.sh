# Prepares each of the three servers for Ceph.
# Ceph measures each new disk, which takes emulated CPUs many minutes.
echo CEPH_ARGS=--osd-mclock-skip-benchmark=true >> /etc/default/ceph
# A manager loads each module into an interpreter of its own, also those that are off. That takes minutes too.
rm -r /usr/share/ceph/mgr/{alerts,influx,insights,localpool,mirroring,nfs,osd_*,prometheus,restful,selftest,snap_schedule,stats,telegraf,test_*,zabbix}
python3 -m compileall -q -l /usr/share/ceph/mgr
