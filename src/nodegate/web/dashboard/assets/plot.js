// A line chart. The library is a megabyte of script, so it is loaded lazily and does not delay the rest of the page.
export default {
  template: "<div></div>",
  props: { options: Object },
  async mounted() {
    const { echarts } = await import("nicegui-echart");
    if (!this.$el.isConnected) return;
    this.chart = echarts.init(this.$el, null, { renderer: "svg" });
    this.draw();
    this.observer = new ResizeObserver(() => this.chart.resize());
    this.observer.observe(this.$el);
  },
  beforeUnmount() {
    this.observer?.disconnect();
    this.chart?.dispose();
  },
  watch: {
    options() {
      this.draw();
    },
  },
  methods: {
    draw() {
      const count = this.chart?.getOption()?.series?.length;
      this.chart?.setOption(this.options, { notMerge: count !== this.options.series.length });
    },
  },
};
